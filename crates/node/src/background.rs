//! Background tasks that run beside the driver, such as automatic compaction.

use std::time::Duration;

use althing_keyspace::{Command, Member, Principal};
use althing_replication::runtime::Clock;
use althing_spawn::JoinSetExt as _;
use tokio::task::JoinSet;

use crate::handle::Handle;
use crate::initial_auth::enable_auth;
use crate::known_commands;
use crate::retention::{Retention, RevisionTimeline};
use crate::settings::Settings;

/// How often the witness checks for a new term.
const TERM_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Spawns the background tasks of a node. Dropping the set aborts them.
pub(crate) fn spawn_tasks(settings: Settings, handle: &Handle) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn_boxed(auto_compact(settings.retention, Clock::start(), handle.clone()));
    if let Some(password) = settings.root_password.clone() {
        tasks.spawn_boxed(enable_auth(password, handle.clone()));
    }
    let publish = publish_member(settings, handle.clone());
    tasks.spawn_boxed(async {
        publish.await;
        // Start scripts wait for these words of etcd.
        tracing::info!("ready to serve client requests");
    });
    tasks
}

/// Publishes this member's name and client URLs in the keyspace, unless they are up to date. Peer
/// URLs belong to the configuration and are not published here.
async fn publish_member(settings: Settings, handle: Handle) {
    let id = handle.node;
    let member = Member {
        id,
        name: settings.name.clone(),
        peer_urls: known_commands::published(),
        client_urls: settings.advertise_client.clone(),
    };
    loop {
        // A linearizable read brings the local member record up to date.
        if handle.linearizable_barrier().await.is_ok() {
            if handle.shared.keyspace().members().get(&id) == Some(&member) {
                return;
            }
            if handle.replica.is_witness() {
                publish_as_witness(&member, &handle).await;
                continue;
            }
            if handle
                .propose(&Principal::Server, Command::PublishMember(member.clone()))
                .await
                .is_ok()
            {
                return;
            }
        }
        tokio::time::sleep(settings.heartbeat_interval).await;
    }
}

/// Proposes the member record once and waits for the next term. The witness cannot see whether its
/// proposal was applied, so it repeats it in every term.
async fn publish_as_witness(member: &Member, handle: &Handle) {
    let term = handle.replica.term();
    let _ = handle.propose(&Principal::Server, Command::PublishMember(member.clone())).await;
    while handle.replica.term() == term {
        tokio::time::sleep(TERM_POLL_INTERVAL).await;
    }
}

/// Compacts history beyond the retention while this node is the leader.
async fn auto_compact(retention: Retention, clock: Clock, handle: Handle) {
    let mut timeline = RevisionTimeline::new(retention);
    let Some(interval) = timeline.interval() else { return };
    loop {
        tokio::time::sleep(interval).await;
        let (current, compacted) = {
            let keyspace = handle.shared.keyspace();
            (keyspace.revision(), keyspace.compacted_revision())
        };
        let too_old =
            timeline.observe(clock.now(), current).filter(|revision| *revision > compacted);
        let Some(revision) = too_old else { continue };
        if handle.status().leader == Some(handle.node) {
            match handle.propose(&Principal::Server, Command::Compact { revision }).await {
                Ok(_) => tracing::info!("compacted the history up to revision {revision}"),
                // The next round retries, unless a client has already compacted further.
                Err(error) => tracing::debug!("cannot compact up to revision {revision}: {error}"),
            }
        }
    }
}
