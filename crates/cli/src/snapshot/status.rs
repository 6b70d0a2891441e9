//! `althing snapshot status`: verifies a backup and prints its summary.

use std::fs::File;
use std::path::PathBuf;

use althing_node::backup::{self, ReadOrRestoreError};
use clap::Args;

use super::{backup_failure, show};
use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::failure::Failure;

/// Arguments of `althing snapshot status`.
#[derive(Args, Debug)]
#[command(after_help = "\
Reads and verifies the whole file. A file that passes can be restored.

Example:
  althing snapshot status backup.snapshot -o json")]
pub(crate) struct StatusArguments {
    /// Snapshot file
    file: PathBuf,
}

pub(super) fn run(
    global: &GlobalArguments,
    arguments: &StatusArguments,
) -> Result<Outcome, Failure> {
    let file = &arguments.file;
    let summary = File::open(file).map_err(ReadOrRestoreError::Read).and_then(backup::inspect);
    let summary = summary.map_err(|error| backup_failure(file, &error))?;
    show(file, &summary, global.format()).map(|()| Outcome::Done)
}
