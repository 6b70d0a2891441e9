//! Enables authentication at the first start, if a root password is configured.

use std::time::Duration;

use althing_core::Payload;
use althing_keyspace::{AuthChange, Command, PasswordHash, Principal, ROOT};
use althing_replication::runtime::ProposedCommand;
use althing_replication::runtime::recovery::RecoveredNode;
use tokio::time::sleep;
use zeroize::Zeroizing;

use crate::client::hash_password;
use crate::handle::{Handle, RequestError};

/// Polling interval while waiting for authentication to be enabled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Adds the user `root` and enables authentication, unless it is already enabled. Every member runs
/// this, and the password of the first one wins.
pub(crate) async fn enable_auth(password: Zeroizing<String>, handle: Handle) {
    // A linearizable read brings the local auth state up to date.
    while handle.linearizable_barrier().await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    // The witness stores no users and serves no clients.
    if handle.is_auth_enabled() || handle.replica.is_witness() {
        return;
    }
    // Hash only once, because hashing is expensive.
    let hash = loop {
        match hash_password(password.clone()).await {
            Ok(hash) => break hash,
            Err(status) => {
                tracing::debug!("cannot enable authentication yet: {}", status.message())
            }
        }
        sleep(POLL_INTERVAL).await;
    };
    while !handle.is_auth_enabled() {
        if let Err(error) = add_root_and_enable(hash.clone(), &handle).await {
            tracing::debug!("cannot enable authentication yet: {error}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn add_root_and_enable(password: PasswordHash, handle: &Handle) -> Result<(), RequestError> {
    let root = || ROOT.into();
    let steps = [
        AuthChange::UserAdd { name: root(), password: Some(password) },
        AuthChange::RoleAdd { name: root() },
        AuthChange::UserGrantRole { name: root(), role: root() },
    ];
    for step in steps {
        // Another member or an operator may have completed this step already.
        if let Err(error) = handle.propose(&Principal::Anonymous, Command::Auth(step)).await {
            tracing::debug!("skipped a step of the root user setup: {error}");
        }
    }
    handle.propose(&Principal::Anonymous, Command::Auth(AuthChange::Enable)).await?;
    tracing::info!("authentication enabled, with user {ROOT}");
    Ok(())
}

/// Waits until authentication is enabled. Returns immediately on the witness.
pub(crate) async fn wait_for_auth(handle: &Handle) {
    while !handle.is_auth_enabled() && !handle.replica.is_witness() {
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn enables_auth_later(recovered: &RecoveredNode) -> bool {
    let enables_auth = |bytes| {
        ProposedCommand::decode(bytes)
            .is_ok_and(|it| Command::decode(it.command) == Ok(Command::Auth(AuthChange::Enable)))
    };
    recovered
        .unconfirmed()
        .any(|it| matches!(&it.payload, Payload::Command(bytes) if enables_auth(bytes)))
}
