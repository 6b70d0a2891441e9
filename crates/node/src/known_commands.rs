//! Keeps members of different versions from diverging over a command that one does not know.
//!
//! A member that meets such a command stops. Released versions skip it instead, so a newer command
//! is proposed only if every member has published that it knows it.

use althing_core::Index;
use althing_core::codec::DecodeError;
use althing_keyspace::{Rejection, Reply};
use althing_replication::runtime::UnknownCommand;

use crate::handle::Shared;

/// Stands for [`Command::LargeTxn`](althing_keyspace::Command::LargeTxn).
const LARGE_TXN: &str = "command:large-txn";
/// Stands for the handshake with a [`ClusterIdentity`](althing_core::ClusterIdentity).
const CLUSTER_IDENTITY: &str = "peer:cluster-identity";

/// Returns what this member publishes in [`althing_keyspace::Member::peer_urls`]. Released versions
/// store that list, and never read it.
pub(crate) fn published() -> Vec<String> {
    vec![LARGE_TXN.to_owned(), CLUSTER_IDENTITY.to_owned()]
}

/// Returns the name of a member that last started as a version without large transactions.
pub(crate) fn member_without_large_txns(shared: &Shared) -> Option<String> {
    member_without(LARGE_TXN, shared)
}

/// Whether a member last started as a version without cluster identities.
pub(crate) fn has_member_without_identities(shared: &Shared) -> bool {
    member_without(CLUSTER_IDENTITY, shared).is_some()
}

fn member_without(feature: &str, shared: &Shared) -> Option<String> {
    let membership = shared.replica.membership();
    let keyspace = shared.keyspace();
    let members = membership.member_infos(&membership.current).into_keys();
    let mut published = members.filter_map(|id| keyspace.members().get(&id));
    let old = published.find(|member| !member.peer_urls.iter().any(|known| known == feature))?;
    Some(old.name.clone())
}

/// Examines the outcome of applying the entry at `index`. Every version rejects a malformed command
/// alike, so that one is only logged.
///
/// # Errors
/// Fails if another version may have applied the command. Later entries must then not be applied.
pub(crate) fn check_decoded(
    index: Index,
    outcome: &Result<Reply, Rejection>,
) -> Result<(), UnknownCommand> {
    match outcome {
        Err(Rejection::Malformed(cause @ DecodeError::UnknownTag { .. })) => {
            return Err(UnknownCommand::new(index, cause));
        }
        Err(Rejection::Malformed(cause)) => {
            tracing::error!("skipped log entry {index}, which is malformed: {cause}");
        }
        _ => {}
    }
    Ok(())
}
