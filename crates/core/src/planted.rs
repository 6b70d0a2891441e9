//! The switch for a crate's planted bugs.

/// Defines `plant` and `planted` for the enum `$bug`. Without the calling crate's feature
/// `planted-bugs`, only `planted` exists, and it is constant.
#[doc(hidden)]
#[macro_export]
macro_rules! planted_bugs {
    ($bug:ty) => {
        #[cfg(feature = "planted-bugs")]
        thread_local! {
            static PLANTED: std::cell::Cell<Option<$bug>> = const { std::cell::Cell::new(None) };
        }

        /// Plants `bug`, or removes the planted bug, on the current thread.
        #[cfg(feature = "planted-bugs")]
        pub fn plant(bug: Option<$bug>) {
            PLANTED.set(bug);
        }

        /// Returns whether `bug` is planted on the current thread.
        #[cfg(feature = "planted-bugs")]
        pub(crate) fn planted(bug: $bug) -> bool {
            PLANTED.get() == Some(bug)
        }

        #[cfg(not(feature = "planted-bugs"))]
        pub(crate) const fn planted(_: $bug) -> bool {
            false
        }
    };
}
