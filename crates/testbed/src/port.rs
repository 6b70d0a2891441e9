//! Free TCP ports on loopback.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns a loopback port that is not in use.
///
/// The port lies below the ephemeral range, so an outgoing connection cannot take it before the
/// server binds it. Each process starts at its own offset and never goes back, except to wrap.
pub fn free_port() -> u16 {
    const FIRST_PORT: u32 = 10_000;
    const PORT_COUNT: u32 = 20_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    loop {
        let start = std::process::id().wrapping_mul(7_919);
        let offset = start.wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let port = (FIRST_PORT + offset % PORT_COUNT) as u16;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}
