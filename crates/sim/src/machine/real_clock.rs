//! Moves the real clock of one thread. Only the program itself can replace the C library's
//! function, so that is in a macro.

use std::cell::Cell;

/// Two centuries, which lead beyond the log's time, and a part of each smaller unit.
const LATER_SECONDS: i64 = ((73_100 * 24 + 7) * 60 + 17) * 60 + 23;

thread_local! {
    static SHIFT: Cell<i64> = const { Cell::new(0) };
}

/// Lets [`simulate`](crate::machine::simulate) find a machine that depends on the real clock. The
/// last node of each seed then runs centuries later by that clock. Write it once in a test program,
/// outside of any function. It needs a 64-bit system with glibc, and does nothing elsewhere.
#[macro_export]
macro_rules! move_real_clock {
    () => {
        #[cfg(all(unix, target_env = "gnu", target_pointer_width = "64"))]
        const _: () = {
            use ::std::ffi::{c_char, c_int, c_void};

            type ReadClock = unsafe extern "C" fn(c_int, *mut [i64; 2]) -> c_int;
            const CLOCK_REALTIME: c_int = 0;
            const RTLD_NEXT: *mut c_void = ::std::ptr::without_provenance_mut(usize::MAX);

            unsafe extern "C" {
                fn dlsym(library: *mut c_void, name: *const c_char) -> Option<ReadClock>;
            }

            #[unsafe(no_mangle)]
            unsafe extern "C" fn clock_gettime(clock: c_int, time: *mut [i64; 2]) -> c_int {
                static REAL: ::std::sync::LazyLock<ReadClock> = ::std::sync::LazyLock::new(|| {
                    // SAFETY: the C library's function of this name has that signature.
                    unsafe { dlsym(RTLD_NEXT, c"clock_gettime".as_ptr()) }.expect("it exists")
                });

                // SAFETY: the caller passes a `timespec`, which starts with the seconds.
                unsafe {
                    let status = REAL(clock, time);
                    if status == 0 && clock == CLOCK_REALTIME {
                        (*time)[0] += $crate::machine::real_clock::shift();
                    }
                    status
                }
            }
        };
    };
}

/// Returns the seconds by which this thread's clock is ahead.
pub fn shift() -> i64 {
    SHIFT.get()
}

/// `run` must not panic.
pub(super) fn much_later<T>(run: impl FnOnce() -> T) -> T {
    SHIFT.set(LATER_SECONDS);
    let result = run();
    SHIFT.set(0);
    result
}
