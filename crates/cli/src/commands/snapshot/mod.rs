//! `althing server snapshot`: saves, verifies and restores backups of a cluster.

mod download;
mod file;
mod restore;
mod save;
mod status;

use std::io::ErrorKind;
use std::path::Path;

use althing_etcd_file::Error as EtcdError;
use althing_keyspace::Key;
use althing_node::backup::{Backup, BackupFormat, BackupSummary, ReadOrRestoreError};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

pub(crate) use self::download::download;
pub(crate) use self::file::PartialFile;
pub(crate) use self::restore::{create_data_folder, rehearse_data_folder};
use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::outcome::Outcome;
use crate::output::{self, Format, print, print_json, printable, warn};

/// Subcommands of `althing server snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a node's state to a snapshot file
    Save(save::SaveArguments),
    /// Verify a snapshot file and print a summary
    #[command(alias = "status")]
    Show(status::StatusArguments),
    /// Create a node's data folder from a snapshot, to start a new cluster
    Restore(Box<restore::RestoreArguments>),
}

/// Runs an `althing server snapshot` subcommand.
pub(crate) async fn run(
    global: &GlobalArguments,
    command: SnapshotCommand,
) -> Result<Outcome, Failure> {
    match command {
        SnapshotCommand::Save(arguments) => save::run(global, arguments).await,
        SnapshotCommand::Show(arguments) => status::run(global, &arguments),
        SnapshotCommand::Restore(arguments) => restore::run(global, &arguments),
    }
}

/// The `--skip-hash-check` option.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct HashCheck {
    /// Accept a file of etcd whose hash is missing or wrong, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
}

/// Reads and verifies a backup file or etcd's data folder.
pub(crate) fn read(source: &Path, check: HashCheck) -> Result<Backup, Failure> {
    let read = if check.skip_hash_check { Backup::read_unverified } else { Backup::read };
    let backup = read(source).map_err(|error| backup_failure(source, &error))?;
    if check.skip_hash_check && backup.format == BackupFormat::Etcd {
        warn("the hash was not checked, so damage to keys or values would go unnoticed");
    }
    warn_about_detached_keys(&backup.detached);
    Ok(backup)
}

/// Reports the keys whose lease was missing in etcd.
pub(crate) fn warn_about_detached_keys(keys: &[Key]) {
    if let Some(first) = keys.first() {
        let count = keys.len();
        let first = printable(first.as_bytes());
        warn(&format!("{count} keys, such as `{first}`, have lost their lease and never expire"));
    }
}

fn warn_about_etcd_passwords(summary: &BackupSummary) {
    if !summary.users_without_etcd_password.is_empty() {
        let users =
            printable(summary.users_without_etcd_password.join(", ").as_bytes()).to_string();
        warn(&format!("these users need a new password after a restore in etcd: {users}"));
    }
}

/// Prints the summary of the backup or data folder `file`.
pub(crate) fn show(file: &Path, summary: &BackupSummary, format: Format) -> Result<(), Failure> {
    let name = file.display().to_string();
    match format {
        Format::Json => print_json(as_json(&name, summary)),
        Format::Raw | Format::Table => {
            let rows = [
                ("file", name),
                ("revision", summary.revision.to_string()),
                ("compacted", summary.compacted_revision.max(0).to_string()),
                ("keys", summary.keys.to_string()),
                ("leases", summary.leases.to_string()),
                ("auth enabled", summary.has_users.to_string()),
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
        "auth_enabled": summary.has_users,
        "users_without_etcd_password": summary.users_without_etcd_password,
        "bytes": summary.bytes,
        "hash": format!("{:016x}", summary.hash),
    })
}

/// Describes why the backup `file` cannot be read or restored.
pub(crate) fn backup_failure(file: &Path, error: &ReadOrRestoreError) -> Failure {
    let failure = |message: String| Failure::new(Kind::Other, message).cause(error);
    let name = file.display();
    match error {
        ReadOrRestoreError::Read(cause) if cause.kind() == ErrorKind::InvalidData => {
            failure(format!("cannot use {name}"))
                .cause(cause)
                .hint("use the unmodified file that `snapshot save` of etcdctl or althing wrote")
        }
        ReadOrRestoreError::Read(cause) if cause.kind() == ErrorKind::PermissionDenied => {
            failure(format!("cannot read {name}")).cause(cause).hint(
                "a snapshot is private to its owner; give it to this user with `chown`, in a \
                 folder that this user can enter",
            )
        }
        ReadOrRestoreError::Read(cause) => {
            let hint = match cause.kind() {
                ErrorKind::StorageFull => "free disk space, or set TMPDIR",
                ErrorKind::NotFound => "check the path",
                _ => "check that it is a complete snapshot file",
            };
            failure(format!("cannot read {name}")).cause(cause).hint(hint)
        }
        ReadOrRestoreError::UnknownFormat
        | ReadOrRestoreError::Checksum
        | ReadOrRestoreError::State(_) => failure(format!("cannot use {name}"))
            .hint("create a snapshot with `althing server snapshot save FILE`"),
        ReadOrRestoreError::Etcd(cause) => {
            failure(format!("cannot use {name}")).hint(etcd_hint(cause))
        }
        ReadOrRestoreError::InUse => Failure::new(Kind::Other, error.to_string())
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

const fn etcd_hint(error: &EtcdError) -> &'static str {
    match error {
        EtcdError::Read(_) => "check the path and its permissions",
        EtcdError::Damaged(_) | EtcdError::History(_) => {
            "save a new snapshot from another member with `etcdctl snapshot save FILE`"
        }
        EtcdError::NoChecksum => {
            "copy or save the snapshot again; for a copy of member/snap/db, pass --skip-hash-check"
        }
        EtcdError::AuthTooLarge => "delete unused users and permissions in etcd",
        EtcdError::PairTooLarge(_) => "delete or shorten it in etcd, and compact the history",
        EtcdError::InUse => "stop etcd, or import from the running cluster with etcd://HOST:PORT",
        EtcdError::NotADataFolder => "pass the folder of etcd's --data-dir, or a snapshot file",
        EtcdError::NoLog | EtcdError::BehindLog(_) => {
            "start etcd and use `etcdctl snapshot save FILE`; to import the database as it is, \
             pass its file member/snap/db with --skip-hash-check"
        }
    }
}
