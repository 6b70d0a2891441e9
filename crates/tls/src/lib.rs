//! The certificate checks and the crypto provider of every TLS connection.
//!
//! This crate is an implementation detail: programs depend on `althing`.

#[cfg(feature = "verify")]
mod authorities;
#[cfg(feature = "verify")]
mod verifier;

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

#[cfg(feature = "verify")]
pub use self::{authorities::Authorities, verifier::Verifier};

/// Returns the provider that the program has installed, or else `ring`.
pub fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default().cloned().unwrap_or_else(|| ring_provider().into())
}

/// Installs [`provider`] for a driver that takes the default of the process. Without a default,
/// rustls panics in a program that has two providers.
pub fn ensure_default_provider() {
    // This fails if there is a default, and any provider works.
    let _ = ring_provider().install_default();
}

#[expect(deprecated, reason = "the post-quantum provider adds a large C library to each build")]
fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}
