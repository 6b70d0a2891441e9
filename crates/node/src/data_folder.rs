//! Where a node's files are.
//!
//! They lie directly in the data folder, or in `member/althing` below it. etcd's scripts remove,
//! copy and replace `member`, so the command keeps all state of a node there.

use std::path::{Path, PathBuf};

use althing_replication::runtime::initial_settings;
use althing_replication::runtime::succession;
#[doc(hidden)]
pub use althing_replication::runtime::succession::Predecessors;
use althing_storage::Store;

/// Returns the place within `member`.
pub fn nested(data: &Path) -> PathBuf {
    data.join("member/althing")
}

/// Returns the folder that has the node's files, or `data` if there are none.
pub fn locate(data: &Path) -> PathBuf {
    Some(nested(data))
        .filter(|it| has_store(it) && !has_store(data))
        .unwrap_or_else(|| data.to_owned())
}

/// Returns whether any part of a store lies directly in `folder`.
pub fn has_store(folder: &Path) -> bool {
    files(folder).iter().any(|name| Store::is_store_file(name))
}

/// Lists the files of a node that lie directly in `folder`.
pub fn files(folder: &Path) -> Vec<String> {
    let entries = folder.read_dir().into_iter().flatten().flatten();
    let names = entries.filter_map(|it| it.file_name().into_string().ok());
    let is_record =
        |name: &str| name == initial_settings::FILE || succession::FILES.contains(&name);
    names.filter(|it| Store::is_node_file(it) || is_record(it)).collect()
}
