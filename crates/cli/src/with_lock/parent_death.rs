//! Makes the kernel kill the child command when this process exits.
//!
//! If this process receives SIGKILL, its child would keep running after the lease expires. On
//! Linux, `PR_SET_PDEATHSIG` prevents that, but a process can set it only for itself. So this
//! program starts itself as a wrapper, which sets the signal and then executes the command.

use std::ffi::OsString;
use std::process::ExitCode;

use tokio::process::Command;

/// Returns a command that runs `program` through the wrapper, or directly if `/proc` is missing.
#[cfg(target_os = "linux")]
pub(crate) fn command(program: &OsString, arguments: &[OsString]) -> Command {
    // This path stays valid if an upgrade replaces the program's file.
    const CURRENT_EXE: &str = "/proc/self/exe";
    let mut command = Command::new(CURRENT_EXE);
    if std::path::Path::new(CURRENT_EXE).exists() {
        command.arg0("althing").arg(WRAPPER_FLAG).arg(std::process::id().to_string()).arg(program);
    } else {
        command = Command::new(program);
    }
    command.args(arguments);
    command
}

/// Returns a command that runs `program` directly. Only Linux has a parent-death signal.
#[cfg(not(target_os = "linux"))]
pub(crate) fn command(program: &OsString, arguments: &[OsString]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

/// Acts as the wrapper if this process was started as one, and returns `None` otherwise. The
/// wrapper returns an exit code only if it cannot execute the command.
#[cfg(target_os = "linux")]
pub(crate) fn run_if_wrapper() -> Option<ExitCode> {
    use std::os::unix::process::CommandExt as _;

    use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};

    use crate::failure::{Failure, Kind};
    use crate::output::Format;

    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != WRAPPER_FLAG {
        return None;
    }
    let parent = arguments.next().and_then(|text| text.to_str()?.parse().ok());
    let program = arguments.next()?;
    let registered = set_parent_process_death_signal(Some(Signal::KILL));
    // If the parent exited before the signal was set, the signal would never arrive.
    if registered.is_err() || getppid() != parent.and_then(Pid::from_raw) {
        return Some(ExitCode::from(EXIT_CANNOT_RUN));
    }
    let error = std::process::Command::new(&program).args(arguments).exec();
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let message = format!("cannot run `{}`", program.display());
    Failure::new(Kind::Other, message).cause(error).report(Format::Table);
    Some(ExitCode::from(if is_missing { EXIT_NOT_FOUND } else { EXIT_CANNOT_RUN }))
}

/// Returns `None`, because the wrapper is used only on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn run_if_wrapper() -> Option<ExitCode> {
    None
}

/// The first argument of a wrapper process.
#[cfg(target_os = "linux")]
const WRAPPER_FLAG: &str = "--become-a-command-that-dies-with";

/// The shell's exit codes for a command that cannot be run and for one that does not exist.
#[cfg(target_os = "linux")]
const EXIT_CANNOT_RUN: u8 = 126;
#[cfg(target_os = "linux")]
const EXIT_NOT_FOUND: u8 = 127;
