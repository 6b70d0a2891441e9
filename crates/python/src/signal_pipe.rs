//! Keeps Tokio's signal pipe away from the files of a forked child.
//!
//! The command needs Tokio's feature `signal`, and shares its compiled crates with this module.
//! With that feature, the first runtime opens a pipe, and each later one duplicates and reads that
//! descriptor. A daemon closes what it has inherited, and soon uses the low numbers for its own
//! files. So the pipe gets high numbers, and a silent socket stands in for it if it is closed.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::sync::OnceLock;

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, getrlimit};
use tokio::runtime::{Builder, Runtime};

/// The pipe's lowest number, unless the process may open fewer than twice as many files.
const FIRST_NUMBER: u64 = 512;
/// How many numbers a runtime and the pipe take, with room for other threads that open files.
const NUMBERS: RawFd = 32;

/// Builds a runtime that reads no file of the application.
pub(crate) fn build_runtime(builder: &mut Builder) -> io::Result<Runtime> {
    static PIPE: OnceLock<Vec<(RawFd, Socket)>> = OnceLock::new();
    let silent = OwnedFd::from(UnixDatagram::unbound()?);
    let pipe = match PIPE.get() {
        Some(pipe) => pipe,
        None => open_pipe(&silent).map(|pipe| PIPE.get_or_init(|| pipe))?,
    };
    let mut stand_ins = Vec::new();
    for &(number, _) in pipe.iter().filter(|(number, was)| socket(*number) != Some(*was)) {
        let stand_in = fcntl_dupfd_cloexec(&silent, number)?;
        if stand_in.as_raw_fd() != number {
            return Err(io::Error::other(format!(
                "this process has closed Althing's descriptor {number}, and has another file \
                 there (call Althing before opening that many)"
            )));
        }
        stand_ins.push(stand_in);
    }
    builder.build()
}

/// Makes Tokio open its pipe, and returns both ends. There are none without that feature.
fn open_pipe(filler: &OwnedFd) -> io::Result<Vec<(RawFd, Socket)>> {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let lowest = FIRST_NUMBER.min(limit / 2) as RawFd;
    // A new descriptor has the lowest free number.
    let mut fillers = vec![filler.try_clone()?];
    while fillers[fillers.len() - 1].as_raw_fd() < lowest {
        fillers.push(filler.try_clone()?);
    }
    let first = fillers[fillers.len() - 1].as_raw_fd() + 1;
    let free: Vec<_> =
        (first..).filter(|it| socket(*it).is_none()).take(NUMBERS as usize).collect();
    drop(Builder::new_current_thread().enable_io().build()?);
    Ok(free.into_iter().filter_map(|number| Some((number, socket(number)?))).collect())
}

/// The inode of a socket.
type Socket = u64;

fn socket(number: RawFd) -> Option<Socket> {
    use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
    let file = std::fs::metadata(format!("/dev/fd/{number}")).ok()?;
    file.file_type().is_socket().then(|| file.ino())
}
