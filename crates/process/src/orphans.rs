//! The duty of process 1 in a container.

use std::collections::BTreeSet;
use std::time::Duration;

use althing_os::process;
use rustix::process::{Pid, WaitOptions, getpid, waitpid};

const REAP_INTERVAL: Duration = Duration::from_secs(2);

/// Collects the orphans that have exited, if this is process 1 of a container.
pub(crate) async fn reap_orphans() {
    if !getpid().is_init() {
        return;
    }
    let mut previous = BTreeSet::new();
    loop {
        tokio::time::sleep(REAP_INTERVAL).await;
        let found: BTreeSet<_> = process::exited_orphans().map(Pid::as_raw_pid).collect();
        // The runtime collects a command at once, and needs its status.
        for process in found.intersection(&previous).filter_map(|it| Pid::from_raw(*it)) {
            let _ = waitpid(Some(process), WaitOptions::NOHANG);
        }
        previous = found;
    }
}
