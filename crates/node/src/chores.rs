//! Background tasks that run beside the driver, such as automatic compaction.

use std::sync::Arc;
use std::time::Duration;

use althing_keyspace::{Command, Member, Principal};
use tokio::task::JoinSet;

use crate::clock::Clock;
use crate::founding::enable_users;
use crate::handle::Handle;
use crate::history::{Retention, Timeline};
use crate::memory::OutgrownLoyalty;
use crate::recollection::Recollection;
use crate::settings::Settings;

/// How often the witness checks for a new term.
const TERM_INTERVAL: Duration = Duration::from_secs(1);

/// Spawns the background tasks of a node. Dropping the set aborts them.
pub(crate) fn chores(
    settings: Settings,
    clock: Clock,
    handle: &Handle,
    outgrown: Option<OutgrownLoyalty>,
    recollection: Arc<Recollection>,
) -> JoinSet<()> {
    let mut chores = JoinSet::new();
    chores.spawn(recollection.keep(handle.clone()));
    chores.spawn(async {
        if let Some(lease_promise) = outgrown {
            lease_promise.forget().await;
        }
    });
    chores.spawn(forget(settings.retention, clock, handle.clone()));
    if let Some(password) = settings.root_password.clone() {
        chores.spawn(enable_users(password, handle.clone()));
    }
    chores.spawn(publish(settings, handle.clone()));
    chores
}

/// Publishes this member's name and client URLs in the keyspace, unless they are up to date. Peer
/// URLs belong to the configuration and are not published here.
async fn publish(settings: Settings, handle: Handle) {
    let id = handle.node();
    let member = Member {
        id,
        name: settings.name.clone(),
        peer_urls: Vec::new(),
        client_urls: settings.advertise_client.clone(),
    };
    loop {
        // A linearizable read brings the local member record up to date.
        if handle.linearizable().await.is_ok() {
            if handle.keyspace().members().get(&id) == Some(&member) {
                return;
            }
            if handle.is_witness() {
                tell_blindly(&member, &handle).await;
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
async fn tell_blindly(member: &Member, handle: &Handle) {
    let term = handle.term();
    let _ = handle.propose(&Principal::Server, Command::PublishMember(member.clone())).await;
    while handle.term() == term {
        tokio::time::sleep(TERM_INTERVAL).await;
    }
}

/// Compacts history beyond the retention while this node is the leader.
async fn forget(retention: Retention, clock: Clock, handle: Handle) {
    let mut timeline = Timeline::new(retention);
    let Some(interval) = timeline.interval() else { return };
    loop {
        tokio::time::sleep(interval).await;
        let (present, compacted) = {
            let keyspace = handle.keyspace();
            (keyspace.revision(), keyspace.compacted_revision())
        };
        let too_old = timeline.pass(clock.now(), present).filter(|revision| *revision > compacted);
        let Some(revision) = too_old else { continue };
        if handle.status().leader == Some(handle.node()) {
            match handle.propose(&Principal::Server, Command::Compact { revision }).await {
                Ok(_) => tracing::info!("compacted the history up to revision {revision}"),
                // The next round retries, unless a client has already compacted further.
                Err(error) => tracing::debug!("cannot compact up to revision {revision}: {error}"),
            }
        }
    }
}
