//! Keeps members of different versions from diverging over a command that one does not know.

use althing_core::Index;
use althing_core::codec::DecodeError;
use althing_keyspace::{Rejection, Reply};
use althing_replication::runtime::UnknownCommand;

/// Returns what this member publishes in [`althing_keyspace::Member::peer_urls`]. During a rolling
/// upgrade, a node of 0.3.0 refuses large transactions beside a member without these words.
pub(crate) fn published() -> Vec<String> {
    ["command:large-txn", "peer:cluster-identity"].map(str::to_owned).into()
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
