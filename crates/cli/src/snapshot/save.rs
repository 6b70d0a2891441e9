//! `althing snapshot save`: writes a backup from a running node or a stopped node's data folder.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use althing_node::backup::{BackupReader, BackupSummary};
use althing_node::backup_offline;
use clap::Args;
use indicatif::ProgressBar;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use tokio::time::timeout;
use tonic::Streaming;

use super::{backup_failure, show};
use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::client::{Address, Client, Effect, RESPONSE_BYTES_MAX, status_failure};
use crate::failure::{Failure, Kind};
use crate::signals::{Signals, exit_code};

/// Arguments of `althing snapshot save`.
#[derive(Args, Debug)]
#[command(after_help = "\
Saves the local state of the first endpoint that responds, so it works without a quorum. The file is
created or replaced only after the whole snapshot is received and verified.

A node that has restarted and has no quorum cannot serve a snapshot. Stop it and use --data. That
snapshot contains the node's whole log, including writes that were never acknowledged.

Examples:
  althing snapshot save backup.snapshot
  althing snapshot save /backup/$(date +%F).snapshot --endpoints 10.0.0.2:2379
  althing snapshot save last.snapshot --data /var/lib/althing/data")]
pub(crate) struct SaveArguments {
    /// File to create or replace
    file: PathBuf,
    /// Read the data folder of a stopped node instead of contacting a server
    #[arg(long, value_name = "FOLDER")]
    data: Option<PathBuf>,
}

pub(super) async fn run(
    global: &GlobalArguments,
    arguments: SaveArguments,
) -> Result<Outcome, Failure> {
    let file = arguments.file;
    // The final rename replaces the target, which would destroy a device file.
    if fs::metadata(&file).is_ok_and(|found| !found.is_file()) {
        return Err(Failure::usage(format!("{} is not a regular file", file.display()))
            .hint("choose a new file, or a regular file to replace"));
    }
    if let Some(folder) = file.parent().filter(|it| !it.as_os_str().is_empty())
        && folder.try_exists().is_ok_and(|exists| !exists)
    {
        let message = format!("the folder {} does not exist", folder.display());
        return Err(Failure::new(Kind::Other, message).hint("create it, or choose another file"));
    }
    remove_stale_temporary_files(&file);
    // The process ID keeps the name unique if an earlier backup is still running.
    let temporary = file.with_added_extension(format!("{}.part", std::process::id()));
    let saved = match &arguments.data {
        Some(folder) => save_offline(folder, &temporary),
        None => {
            let (client, mut signals) = (global.client()?, Signals::listen()?);
            tokio::select! {
                saved = download(&client, &temporary) => saved,
                signal = signals.received() => {
                    let _ = fs::remove_file(&temporary);
                    return Ok(Outcome::Exit(exit_code(signal)));
                }
            }
        }
    };
    let persisted = saved.and_then(|summary| {
        persist(&temporary, &file).map_err(|error| write_error(&file, &error))?;
        Ok(summary)
    });
    if persisted.is_err() {
        // A partial backup is useless.
        let _ = fs::remove_file(&temporary);
    }
    show(&file, &persisted?, global.format()).map(|()| Outcome::Done)
}

/// Removes temporary files of crashed backups to `file`, because they contain keys. A file must
/// also be a day old, because its writer may run on another machine.
fn remove_stale_temporary_files(file: &Path) {
    const STALE_AFTER: Duration = Duration::from_secs(86_400);
    let is_stale = |part: &Path| {
        let begun = part.file_name().map(Path::new)?.with_extension("");
        let process = Pid::from_raw(begun.extension()?.to_str()?.parse().ok()?)?;
        let is_part = part.extension()? == "part" && begun.file_stem() == file.file_name();
        let age = fs::metadata(part).ok()?.modified().ok()?.elapsed().ok()?;
        let is_stale = age > STALE_AFTER && test_kill_process(process) == Err(Errno::SRCH);
        Some(is_part && is_stale)
    };
    let folder = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    let entries = fs::read_dir(folder.unwrap_or_else(|| Path::new("."))).into_iter().flatten();
    for part in entries.flatten().map(|entry| entry.path()) {
        if is_stale(&part) == Some(true) {
            // A file that cannot be removed does not affect this backup.
            let _ = fs::remove_file(part);
        }
    }
}

/// Creates a new file with mode 0600, because a backup contains all keys and password hashes.
fn create_private_file(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Writes a backup to `path` from the data folder of a stopped node.
fn save_offline(folder: &Path, path: &Path) -> Result<BackupSummary, Failure> {
    let mut file = create_private_file(path).map_err(|error| write_error(path, &error))?;
    let summary = backup_offline(folder, &mut file).map_err(|error| {
        Failure::new(Kind::Other, format!("cannot read the data folder {}", folder.display()))
            .cause(error)
            .hint("pass the data folder of a stopped node")
    })?;
    file.sync_all().map_err(|error| write_error(path, &error))?;
    Ok(summary)
}

/// Downloads a backup to `path` from a running node.
async fn download(client: &Client, path: &Path) -> Result<BackupSummary, Failure> {
    let stream = client
        .call(Effect::Read, |channel| async move {
            MaintenanceClient::new(channel)
                .max_decoding_message_size(RESPONSE_BYTES_MAX)
                .snapshot(SnapshotRequest {})
                .await
        })
        .await?;
    receive(stream, path, &client.endpoints()[0], client.timeout()).await
}

/// Writes the snapshot stream to `path` and verifies it. Fails if no message arrives within
/// `idle_timeout`.
async fn receive(
    mut stream: Streaming<SnapshotResponse>,
    path: &Path,
    address: &Address,
    idle_timeout: Duration,
) -> Result<BackupSummary, Failure> {
    let mut file = create_private_file(path).map_err(|error| write_error(path, &error))?;
    let mut reader = BackupReader::default();
    let progress = ProgressBar::hidden();
    if io::stderr().is_terminal() {
        progress.set_draw_target(indicatif::ProgressDrawTarget::stderr());
    }
    loop {
        let response = timeout(idle_timeout, stream.message())
            .await
            .map_err(|_| {
                Failure::new(Kind::Unknown, "the snapshot transfer timed out")
                    .cause("the server stopped sending data")
                    .hint("try again, or use another endpoint")
            })?
            .map_err(|status| status_failure(&status, address))?;
        let Some(response) = response else { break };
        let length = response.blob.len() as u64;
        progress.set_length(progress.position() + length + response.remaining_bytes);
        progress.inc(length);
        reader.feed(&response.blob).map_err(|error| backup_failure(path, &error))?;
        file.write_all(&response.blob).map_err(|error| write_error(path, &error))?;
    }
    progress.finish_and_clear();
    file.sync_all().map_err(|error| write_error(path, &error))?;
    reader.finish().map_err(|error| backup_failure(path, &error))
}

fn persist(temporary: &Path, file: &Path) -> io::Result<()> {
    fs::rename(temporary, file)?;
    let parent = file.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()
}

fn write_error(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Kind::Other, format!("cannot write {}", path.display()))
        .cause(error)
        .hint("free disk space, or choose another file")
}
