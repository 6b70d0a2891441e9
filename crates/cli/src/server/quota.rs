//! Fits the quota to the memory limit of a container. Beyond it, the kernel would kill a node
//! before its store is full, and again at each start.

use althing_node::{Options, Settings};

/// A node also holds its recent log, and a second store while it receives a snapshot.
const MEMORY_PER_QUOTA: u64 = 4;

/// Lowers the default, and only warns of a chosen quota.
pub(super) fn fit(settings: &mut Settings, options: &mut Options, is_default: bool) {
    let Some(limit) = althing_os::process::group_memory_limit() else { return };
    let fitting = limit / MEMORY_PER_QUOTA;
    if settings.quota_bytes <= fitting {
        return;
    }

    if is_default {
        tracing::info!("the quota is {fitting} bytes, a quarter of the memory limit");
        options.raised_quota_max = std::mem::replace(&mut settings.quota_bytes, fitting);
        return;
    }
    tracing::warn!(
        "the memory limit of {limit} bytes can kill this node before it reaches its quota of {}; \
         raise the limit, or set a quota of {fitting}",
        settings.quota_bytes
    );
}
