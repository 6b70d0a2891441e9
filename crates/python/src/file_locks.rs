//! Lets this module's copy of SQLite share a file with another copy in the process, such as that of
//! `sqlite3` or apsw.
//!
//! SQLite uses POSIX locks, which belong to the process. Two copies therefore never exclude each
//! other, and closing any descriptor of a file drops the locks of both. This module replaces three
//! system calls of the bundled copy, and leaves the other copies as they are:
//!
//! - `fcntl` takes open file description locks. They conflict with the POSIX locks of every
//!   process, including this one, and last when another copy closes the file.
//! - `open` returns one descriptor per file, because SQLite locks through one descriptor and
//!   unlocks through another. It reads and writes at explicit offsets, so they share no position.
//! - `close` keeps the descriptor for the next `open` while anyone else has a lock on the file.
//!
//! A forked child would share the locks through its inherited descriptors, and keep them after the
//! parent's death. So the files close before every fork, and the child closes the kept descriptors.
#![allow(unsafe_code, reason = "SQLite and the C library call these functions through pointers")]

use std::ffi::{CStr, OsStr, c_char, c_int, c_short};
use std::fs::{self, File, Metadata};
use std::os::fd::{AsRawFd as _, FromRawFd as _, IntoRawFd as _, RawFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{LazyLock, Mutex};
use std::{io, mem};

use rusqlite::ffi;

use crate::fork;
use crate::process::lock;

const EXCLUSIVE: c_short = libc::F_WRLCK as _;
const UNLOCKED: c_short = libc::F_UNLCK as _;

/// SQLite calls this as a variadic function, which stable Rust cannot define. Except on Apple's Arm
/// processors, such a call passes its third argument in the usual register.
const FCNTL: *const () = cfg_select! {
    all(target_os = "macos", target_arch = "aarch64") => fcntl_from_stack as *const (),
    _ => fcntl as *const (),
};

/// Replaces the system calls once, and returns whether that has worked. Call it before SQLite opens
/// a file.
pub(crate) fn install() -> bool {
    static IS_INSTALLED: LazyLock<bool> = LazyLock::new(|| {
        // Apple has long left these locks undocumented. On Linux, only the tests try them first.
        let must_try = cfg!(any(target_os = "macos", debug_assertions));
        if must_try && !try_locks().unwrap_or(false) {
            return false;
        }
        let calls =
            [(c"open", open as *const ()), (c"close", close as *const ()), (c"fcntl", FCNTL)];
        // SAFETY: No connection exists yet, and each function has the signature with which SQLite
        // calls it. The fork handlers stay valid, because Python never unloads a module.
        unsafe {
            let vfs = ffi::sqlite3_vfs_find(c"unix".as_ptr());
            let Some(set) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) else { return false };
            calls.into_iter().all(|(name, call)| {
                let call = mem::transmute::<*const (), ffi::sqlite3_syscall_ptr>(call);
                set(vfs, name.as_ptr(), call) == ffi::SQLITE_OK
            }) && libc::pthread_atfork(Some(before_fork), Some(in_parent), Some(in_child)) == 0
        }
    });
    *IS_INSTALLED
}

/// Returns whether a lock that is taken as SQLite does and a POSIX lock of this process exclude
/// each other, also after another descriptor of the file is closed.
fn try_locks() -> io::Result<bool> {
    type Variadic = unsafe extern "C" fn(RawFd, c_int, ...) -> c_int;
    // SAFETY: The function is made to be called in this way.
    let replaced = unsafe { mem::transmute::<*const (), Variadic>(FCNTL) };
    let set = |call: Variadic, file: &File, kind| {
        let mut range = whole_file(kind);
        // SAFETY: This command takes a `flock`.
        unsafe { call(file.as_raw_fd(), libc::F_SETLK, &raw mut range) == 0 }
    };
    let ours = tempfile::NamedTempFile::new()?;
    let theirs = ours.reopen()?;
    let takes_turns = set(libc::fcntl, &theirs, EXCLUSIVE)
        && !set(replaced, ours.as_file(), EXCLUSIVE)
        && set(libc::fcntl, &theirs, UNLOCKED)
        && set(replaced, ours.as_file(), EXCLUSIVE);
    drop(ours.reopen()?);
    Ok(takes_turns && !set(libc::fcntl, &theirs, EXCLUSIVE))
}

/// The descriptors that SQLite uses, and the kept ones: at most one per file and access mode.
static DESCRIPTORS: Mutex<Vec<Descriptor>> = Mutex::new(Vec::new());

struct Descriptor {
    file: File,
    inode: (u64, u64),
    access_mode: c_int,
    /// The number of `open` calls without a `close`.
    users: usize,
}

unsafe extern "C" fn open(path: *const c_char, flags: c_int, mode: c_int) -> RawFd {
    // SAFETY: SQLite passes a C string.
    let opened = open_shared(unsafe { CStr::from_ptr(path) }, flags, mode);
    opened.unwrap_or_else(|error| {
        errno::set_errno(errno::Errno(error.raw_os_error().unwrap_or(libc::EIO)));
        -1
    })
}

fn open_shared(path: &CStr, flags: c_int, mode: c_int) -> io::Result<RawFd> {
    let mut descriptors = lock(&DESCRIPTORS);
    close_unused(&mut descriptors);
    let access_mode = flags & libc::O_ACCMODE;
    let reuse = |descriptors: &mut [Descriptor], found: &Metadata| {
        let is_same =
            |it: &&mut Descriptor| (it.inode, it.access_mode) == (inode(found), access_mode);
        let descriptor = descriptors.iter_mut().find(is_same)?;
        descriptor.users += 1;
        Some(descriptor.file.as_raw_fd())
    };
    if flags & libc::O_EXCL == 0
        && let Ok(found) = fs::symlink_metadata(OsStr::from_bytes(path.to_bytes()))
        && let Some(descriptor) = reuse(&mut descriptors, &found)
    {
        return Ok(descriptor);
    }
    fill_standard_descriptors()?;
    // SAFETY: The path is a C string.
    let opened = unsafe { libc::open(path.as_ptr(), flags, mode) };
    if opened < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: Nothing else owns the new descriptor.
    let file = unsafe { File::from_raw_fd(opened) };
    match file.metadata() {
        Ok(found) if found.is_file() && opened > libc::STDERR_FILENO => {
            descriptors.push(Descriptor { file, inode: inode(&found), access_mode, users: 0 });
            // A rename since the look-up can have put a known file at the path.
            Ok(reuse(&mut descriptors, &found).unwrap_or(opened))
        }
        _ => Ok(file.into_raw_fd()),
    }
}

/// SQLite closes a file that it gets as descriptor 0, 1 or 2, whatever locks the process has on it.
fn fill_standard_descriptors() -> io::Result<()> {
    for standard in 0..=libc::STDERR_FILENO {
        // SAFETY: This command only reads the descriptor's flags.
        if unsafe { libc::fcntl(standard, libc::F_GETFD) } < 0 {
            mem::forget(File::open("/dev/null")?);
        }
    }
    Ok(())
}

unsafe extern "C" fn close(closed: RawFd) -> c_int {
    let mut descriptors = lock(&DESCRIPTORS);
    let Some(descriptor) = descriptors.iter_mut().find(|it| it.file.as_raw_fd() == closed) else {
        // SAFETY: SQLite owns this descriptor, which is not that of a database.
        return unsafe { libc::close(closed) };
    };
    descriptor.users = descriptor.users.saturating_sub(1);
    if descriptor.users == 0 {
        lock_whole(&descriptor.file, UNLOCKED);
        close_unused(&mut descriptors);
    }
    0
}

/// Closes the unused descriptors of the files that are deleted, or on which no one has a lock.
fn close_unused(descriptors: &mut Vec<Descriptor>) {
    forget_foreign(descriptors);
    // The exclusive lock lasts until the descriptor is closed, so no one can get a lock in between.
    descriptors.retain(|it| {
        let is_deleted = || it.file.metadata().is_ok_and(|found| found.nlink() == 0);
        it.users > 0 || !(is_deleted() || lock_whole(&it.file, EXCLUSIVE))
    });
}

/// Forgets the unused descriptors that the program has closed, as a daemon does with all of them.
/// Their numbers can belong to other files by now.
fn forget_foreign(descriptors: &mut Vec<Descriptor>) {
    let is_foreign = |it: &mut Descriptor| {
        it.users == 0 && !it.file.metadata().is_ok_and(|found| inode(&found) == it.inode)
    };
    descriptors.extract_if(.., is_foreign).for_each(mem::forget);
}

/// Locks or unlocks every byte without waiting, and returns whether that has worked.
fn lock_whole(file: &File, kind: c_short) -> bool {
    let mut range = whole_file(kind);
    // SAFETY: This command takes a `flock`.
    unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw mut range) == 0 }
}

fn whole_file(kind: c_short) -> libc::flock {
    // SAFETY: All zeros are a valid `flock`, whose range is the whole file.
    libc::flock { l_type: kind, ..unsafe { mem::zeroed() } }
}

/// Apple puts the first variadic argument where a ninth one is: on the stack, after the registers.
#[cfg(all(target_os = "macos", target_arch = "aarch64"))]
unsafe extern "C" fn fcntl_from_stack(
    descriptor: RawFd,
    command: c_int,
    _x2: mem::MaybeUninit<usize>,
    _x3: mem::MaybeUninit<usize>,
    _x4: mem::MaybeUninit<usize>,
    _x5: mem::MaybeUninit<usize>,
    _x6: mem::MaybeUninit<usize>,
    _x7: mem::MaybeUninit<usize>,
    range: *mut libc::flock,
) -> c_int {
    // SAFETY: The arguments are SQLite's own.
    unsafe { fcntl(descriptor, command, range) }
}

/// The third argument is a pointer only for the commands that lock.
unsafe extern "C" fn fcntl(descriptor: RawFd, command: c_int, range: *mut libc::flock) -> c_int {
    let command = match command {
        libc::F_GETLK => libc::F_OFD_GETLK,
        libc::F_SETLK => libc::F_OFD_SETLK,
        libc::F_SETLKW => libc::F_OFD_SETLKW,
        // SAFETY: The arguments are SQLite's own.
        _ => return unsafe { libc::fcntl(descriptor, command, range) },
    };
    // SAFETY: SQLite passes a writable `flock`. It leaves `l_pid` uninitialized, which must be 0.
    unsafe {
        (&raw mut (*range).l_pid).write(0);
        libc::fcntl(descriptor, command, range)
    }
}

/// These handlers also run for a fork that skips Python's hooks, as that of uWSGI does.
extern "C" fn before_fork() {
    fork::close_files();
}

extern "C" fn in_parent() {
    fork::after_fork();
}

extern "C" fn in_child() {
    // No thread was in SQLite at the fork, so the mutex is free. A new child has no POSIX locks.
    let mut descriptors = lock(&DESCRIPTORS);
    forget_foreign(&mut descriptors);
    descriptors.clear();
    fork::after_fork();
}

fn inode(file: &Metadata) -> (u64, u64) {
    (file.dev(), file.ino())
}
