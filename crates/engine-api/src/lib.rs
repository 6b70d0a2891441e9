//! The contract between the `althing` crate and its engines: the [`engine`] traits, errors and
//! URLs.
//!
//! Programs depend on `althing`, which re-exports these items.
//!
//! `support` has what engines and brokers share. Its `login.rs` gives each connection its password,
//! and decides when a refusal is an outage.

pub mod backoff;
pub mod boxed;
pub mod clock;
pub mod engine;
mod error;
mod password;
pub mod queue;
pub mod shutdown;
#[doc(hidden)]
pub mod support;
pub mod sync;
mod url;

pub use error::{Error, ErrorKind};
pub use password::PasswordSource;
pub use url::{EngineUrl, Host};

/// Implements `Debug` with only the listed fields, so that a field added later prints no secret.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_fields {
    ($type:ident $(, $field:ident)*) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($type))
                    $(.field(stringify!($field), &self.$field))*
                    .finish_non_exhaustive()
            }
        }
    };
}
