//! Measures the time and the processor time of the programs that a task starts.
//!
//! A program's processor time includes the descendants that it has waited for, such as the servers
//! of a test. Each thread has its own sum, so jobs that run side by side stay apart.

use std::cell::Cell;
use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};
use std::{fmt, io};

use wait4::{ResUse, Wait4 as _};

thread_local! {
    static CPU_SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) elapsed: Duration,
    pub(crate) cpu: Duration,
}

impl fmt::Display for Cost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:6.1} s {:6.1} CPU s", self.elapsed.as_secs_f64(), self.cpu.as_secs_f64())
    }
}

/// Counts the programs that this thread waits for from now on.
pub(crate) struct Meter {
    start: Instant,
    cpu_before: Duration,
}

impl Meter {
    pub(crate) fn start() -> Self {
        Self { start: Instant::now(), cpu_before: CPU_SPENT.get() }
    }

    pub(crate) fn read(&self) -> Cost {
        Cost { elapsed: self.start.elapsed(), cpu: CPU_SPENT.get() - self.cpu_before }
    }
}

/// Calls `work`, and prints what that part of the run costs.
pub(crate) fn timed<T>(name: &str, work: impl FnOnce() -> T) -> T {
    let meter = Meter::start();
    let result = work();
    println!("==     {}  {name}", meter.read());
    result
}

/// Like [`Child::wait`], and counts the child.
pub(crate) fn wait(child: Child) -> io::Result<ExitStatus> {
    child.wait4().map(count)
}

/// Like [`Child::try_wait`], and counts the child. After a status, its process ID is free.
pub(crate) fn try_wait(child: &mut Child) -> io::Result<Option<ExitStatus>> {
    Ok(child.try_wait4()?.map(count))
}

fn count(ended: ResUse) -> ExitStatus {
    CPU_SPENT.set(CPU_SPENT.get() + ended.rusage.utime + ended.rusage.stime);
    ended.status
}

#[test]
fn a_grandchild_counts_only_for_the_thread_that_waits() {
    let compute = || {
        let meter = Meter::start();
        // The system kills the inner shell after one second of processor time.
        let script = "(ulimit -c 0; ulimit -t 1; while :; do :; done); true";
        let shell = std::process::Command::new("sh").args(["-c", script]).spawn();
        wait(shell.expect("it starts")).expect("it ends");
        meter.read().cpu
    };

    let bystander = Meter::start();
    let counted = std::thread::spawn(compute).join().expect("no panic");
    assert!(counted > Duration::from_millis(500), "{counted:?}");
    assert_eq!(bystander.read().cpu, Duration::ZERO);
}
