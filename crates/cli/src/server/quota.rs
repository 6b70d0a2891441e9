//! Fits the quota to the memory limit of a container. Beyond it, the kernel would kill a node
//! before its store is full, and again at each start.

use std::path::PathBuf;

use althing_node::Settings;
use althing_node::data_folder::locate;

/// Marks a node whose default quota has followed the limit from its first start.
pub(super) const FILE: &str = "quota-follows-memory";
/// A node also holds its recent log, and a second store while it receives a snapshot.
const MEMORY_PER_QUOTA: u64 = 4;

/// Lowers the default of a new cluster, and otherwise only warns. Returns the file to create once
/// the node has started.
pub(super) fn fit(settings: &mut Settings, is_default: bool) -> Option<PathBuf> {
    let limit = althing_os::process::group_memory_limit()?;
    let fitting = limit / MEMORY_PER_QUOTA;
    if settings.quota_bytes <= fitting {
        return None;
    }
    let mark = locate(&settings.data).join(FILE);
    let is_new = !althing_node::has_data(&settings.data) && settings.join.is_empty();
    if is_default && (is_new || mark.exists()) {
        tracing::info!("the quota is {fitting} bytes, a quarter of the memory limit");
        settings.quota_bytes = fitting;
        return Some(mark);
    }
    tracing::warn!(
        "the memory limit of {limit} bytes can kill this node before it reaches its quota of {}; \
         raise the limit, or set a quota of {fitting}",
        settings.quota_bytes
    );
    None
}
