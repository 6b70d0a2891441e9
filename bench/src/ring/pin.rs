//! CPU pinning. A thread that migrates to another core starts with cold caches.

/// Pins the calling thread to `core`. Returns whether that succeeded.
pub(super) fn to_core(core: u32) -> bool {
    use rustix::thread::{CpuSet, sched_setaffinity};
    let mut set = CpuSet::new();
    set.set(core as usize);
    sched_setaffinity(None, &set).is_ok()
}
