//! Boxes large futures without copying them.

use std::pin::Pin;

/// Boxes the result of `make`. An optimized build constructs it directly on the heap, while
/// [`Box::pin`] would copy it from the stack: often a kilobyte that is mostly uninitialized.
#[inline]
pub fn in_place<F>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
