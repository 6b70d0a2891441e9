//! `althing snapshot restore`: creates a node's data folder from a backup.

use std::fs::File;
use std::path::PathBuf;

use althing_node::backup::{self, ReadOrRestoreError};
use clap::Args;

use super::{backup_failure, show};
use crate::Outcome;
use crate::arguments::GlobalArguments;
use crate::failure::Failure;
use crate::input;
use crate::serve;
use crate::settings::{self, ServeArguments};

/// Arguments of `althing snapshot restore`.
#[derive(Args, Debug)]
#[command(after_help = "\
Run this once for each node of the new cluster, with the same file. Use the --name, --data,
--cluster-token and --initial-cluster that `althing serve` will use, then start the nodes.

The revision advances by --bump-revision and older history is compacted. Clients that watched the
old cluster then get a compaction error instead of mistaking new revisions for known ones.

Examples:
  althing snapshot restore backup.snapshot --name n1 --data /var/lib/althing/data
  althing snapshot restore backup.snapshot --config /etc/althing/althing.toml")]
pub(crate) struct RestoreArguments {
    /// Snapshot file
    file: PathBuf,
    /// Amount to add to the revision; 0 keeps the revision and the history
    #[arg(long, value_name = "COUNT", default_value = "1000000000")]
    #[arg(value_parser = input::parse_normalized::<u32>)]
    bump_revision: u32,
    #[command(flatten)]
    serve: ServeArguments,
}

pub(super) fn run(
    global: &GlobalArguments,
    arguments: &RestoreArguments,
) -> Result<Outcome, Failure> {
    let Some(settings) = settings::resolve(&arguments.serve, global.format())? else {
        return Ok(Outcome::Done);
    };
    let file = &arguments.file;
    let node = serve::node_settings(settings, Default::default());
    let summary = File::open(file)
        .map_err(ReadOrRestoreError::Read)
        .and_then(|source| backup::restore(&node, source, arguments.bump_revision));
    let summary = summary.map_err(|error| backup_failure(file, &error))?;
    show(&node.data, &summary, global.format()).map(|()| Outcome::Done)
}
