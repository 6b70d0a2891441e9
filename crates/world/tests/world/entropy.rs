//! Replaces the system's random bytes, so that a seed decides all that draws from them.
//!
//! That covers `rand`, the order of hash maps, and the choices of `tokio::select!`. Tokio also
//! mixes in a counter of the process, so each seed needs a new process.

use std::cell::RefCell;
use std::ffi::c_uint;
use std::fs::File;
use std::io::Read as _;

use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

thread_local! {
    static SOURCE: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Must come before the first random draw of this thread.
pub(crate) fn seed_this_thread(seed: u64) {
    SOURCE.set(Some(SmallRng::seed_from_u64(seed)));
}

#[expect(unsafe_code, reason = "it replaces a function of the C library")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(start: *mut u8, length: usize, _flags: c_uint) -> isize {
    // A caller asks for no bytes to learn whether the function works.
    if length == 0 {
        return 0;
    }
    // SAFETY: the caller's buffer has this length, and is initialized before it is borrowed.
    let buffer = unsafe {
        start.write_bytes(0, length);
        std::slice::from_raw_parts_mut(start, length)
    };

    let filled = SOURCE.with_borrow_mut(|source| match source {
        Some(source) => {
            source.fill_bytes(buffer);
            Ok(())
        }
        None => File::open("/dev/urandom")?.read_exact(buffer),
    });
    filled.map_or(-1, |()| length.cast_signed())
}
