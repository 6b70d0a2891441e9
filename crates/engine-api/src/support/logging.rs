//! The macros of `tracing`, with the targets by which users filter their logs.
//!
//! A target names the module as a part of `althing` or `althing_engines`, whichever inner crate has
//! it: an event in `althing_work::queue` has the target `althing::queue`.

pub use crate::{
    log_debug as debug, log_debug_span as debug_span, log_error as error, log_info as info,
    log_info_span as info_span, log_trace as trace, log_warn as warn,
};

/// Returns the length of [`target_of`].
pub const fn target_length(module: &str) -> usize {
    known_crate(module).len() + without_crate(module).len()
}

/// Returns the path of a `module` in the crate by which users know it.
pub const fn target_of<const LENGTH: usize>(module: &str) -> [u8; LENGTH] {
    let mut target = [0; LENGTH];
    let (start, rest) = target.split_at_mut(known_crate(module).len());
    start.copy_from_slice(known_crate(module));
    rest.copy_from_slice(without_crate(module));
    target
}

const fn known_crate(module: &str) -> &'static [u8] {
    const ENGINES: &[u8; 15] = b"althing_engines";
    match module.as_bytes().first_chunk() {
        Some(ENGINES) => ENGINES,
        _ => b"althing",
    }
}

const fn without_crate(module: &str) -> &[u8] {
    let mut rest = module.as_bytes();
    while let [first, others @ ..] = rest
        && *first != b':'
    {
        rest = others;
    }
    rest
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_target {
    () => {{
        const LENGTH: usize = $crate::support::logging::target_length(module_path!());
        const BYTES: &[u8; LENGTH] = &$crate::support::logging::target_of(module_path!());
        const TARGET: &str = match str::from_utf8(BYTES) {
            Ok(target) => target,
            Err(_) => unreachable!(),
        };
        TARGET
    }};
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_error {
    ($($rest:tt)*) => { ::tracing::error!(target: $crate::log_target!(), $($rest)*) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_warn {
    ($($rest:tt)*) => { ::tracing::warn!(target: $crate::log_target!(), $($rest)*) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_info {
    ($($rest:tt)*) => { ::tracing::info!(target: $crate::log_target!(), $($rest)*) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_debug {
    ($($rest:tt)*) => { ::tracing::debug!(target: $crate::log_target!(), $($rest)*) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_trace {
    ($($rest:tt)*) => { ::tracing::trace!(target: $crate::log_target!(), $($rest)*) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_info_span {
    ($($rest:tt)*) => { ::tracing::info_span!(target: $crate::log_target!(), $($rest)*) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_debug_span {
    ($($rest:tt)*) => { ::tracing::debug_span!(target: $crate::log_target!(), $($rest)*) };
}

#[test]
fn a_target_begins_with_the_crate_that_users_know() {
    const DRIVER: &str = "althing_engines_sql::postgres";
    assert_eq!(&target_of::<{ target_length(DRIVER) }>(DRIVER), b"althing_engines::postgres");
    assert_eq!(log_target!(), "althing::support::logging");
}
