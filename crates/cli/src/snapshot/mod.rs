//! `althing snapshot`: saves, verifies and restores backups of a cluster.

mod restore;
mod save;
mod status;

use std::path::Path;

use althing_node::backup::{BackupSummary, ReadOrRestoreError};
use clap::Subcommand;
use serde_json::{Value, json};

use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::failure::{Failure, Kind};
use crate::output::{self, Format, print, print_json};

/// Subcommands of `althing snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a node's state to a snapshot file
    Save(save::SaveArguments),
    /// Verify a snapshot file and print a summary
    Status(status::StatusArguments),
    /// Create a node's data folder from a snapshot, to start a new cluster
    Restore(Box<restore::RestoreArguments>),
}

/// Runs an `althing snapshot` subcommand.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: SnapshotCommand,
) -> Result<Outcome, Failure> {
    match command {
        SnapshotCommand::Save(arguments) => save::run(global, arguments).await,
        SnapshotCommand::Status(arguments) => status::run(global, &arguments),
        SnapshotCommand::Restore(arguments) => restore::run(global, &arguments),
    }
}

fn show(file: &Path, summary: &BackupSummary, format: Format) -> Result<(), Failure> {
    let name = file.display().to_string();
    match format {
        Format::Json => print_json(as_json(&name, summary)),
        Format::Raw | Format::Table => {
            // Scripts read the raw format, so its keys never change.
            let authentication = if format == Format::Raw { "users count" } else { "auth enabled" };
            let rows = [
                ("file", name),
                ("revision", summary.revision.to_string()),
                ("compacted", summary.compacted_revision.max(0).to_string()),
                ("keys", summary.keys.to_string()),
                ("leases", summary.leases.to_string()),
                (authentication, summary.has_users.to_string()),
                ("bytes", summary.bytes.to_string()),
                ("hash", format!("{:016x}", summary.hash)),
            ];
            if format == Format::Raw {
                let lines = rows.map(|(key, value)| format!("{key}\t{value}\n"));
                return print(lines.concat().as_bytes());
            }
            let mut table = output::table(&["", ""]);
            table.add_rows(rows.map(|(key, value)| [key.to_owned(), value]));
            print(output::table_text(&table).as_bytes())
        }
    }
}

fn as_json(file: &str, summary: &BackupSummary) -> Value {
    json!({
        "file": file,
        "revision": summary.revision,
        "compacted_revision": summary.compacted_revision.max(0),
        "keys": summary.keys,
        "leases": summary.leases,
        "users_count": summary.has_users,
        "bytes": summary.bytes,
        "hash": format!("{:016x}", summary.hash),
    })
}

fn backup_failure(file: &Path, error: &ReadOrRestoreError) -> Failure {
    let failure = |message: String| Failure::new(Kind::Other, message).cause(error);
    let name = file.display();
    match error {
        ReadOrRestoreError::Read(cause) if cause.kind() == std::io::ErrorKind::InvalidData => {
            failure(format!("cannot use {name}"))
                .cause(cause)
                .hint("use the unmodified file that `althing snapshot save` wrote")
        }
        ReadOrRestoreError::Read(cause) => {
            failure(format!("cannot read {name}")).cause(cause).hint("check the path")
        }
        ReadOrRestoreError::UnknownFormat
        | ReadOrRestoreError::Checksum
        | ReadOrRestoreError::State(_) => failure(format!("cannot use {name}"))
            .hint("create a snapshot with `althing snapshot save FILE`"),
        ReadOrRestoreError::InUse => failure("the data folder is not empty".to_owned())
            .hint("choose a new or empty folder with --data"),
        ReadOrRestoreError::Settings(_) => failure("the settings are inconsistent".to_owned()),
        ReadOrRestoreError::JoinNotAllowed => failure(
            "a restored node cannot join an existing cluster".to_owned(),
        )
        .hint("instead of --join, give all members the same --initial-cluster, in `serve` too"),
        ReadOrRestoreError::RevisionOverflow => {
            failure("the new revision would be too large".to_owned())
                .hint("choose a smaller --bump-revision")
        }
        ReadOrRestoreError::Open(_) | ReadOrRestoreError::Write(_) => {
            failure("cannot write the data folder".to_owned())
                .hint("free disk space, or choose another folder with --data")
        }
    }
}
