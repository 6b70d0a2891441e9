//! Free TCP ports on loopback.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// The ports lie below the ephemeral range, so no outgoing connection takes one.
const FIRST_PORT: u16 = 10_000;
const BLOCK_COUNT: u16 = 400;
const BLOCK_LENGTH: u16 = 50;
/// A process gives up its oldest block beyond this number, because each costs a file descriptor.
const HELD_MAX: usize = 40;

/// Ports that belong to this process for as long as it listens on the one before them.
struct Block {
    number: u16,
    unused: Range<u16>,
    _claim: TcpListener,
}

/// Returns a loopback port that is not in use. No other test gets it, not even in another process
/// while its server is down.
pub fn free_port() -> u16 {
    static HELD: Mutex<VecDeque<Block>> = Mutex::new(VecDeque::new());
    let mut held = HELD.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let is_free = |port: &u16| listen(*port).is_some();
        if let Some(port) = held.front_mut().and_then(|block| block.unused.find(is_free)) {
            return port;
        }
        let own = (std::process::id() % u32::from(BLOCK_COUNT)) as u16;
        let last = held.front().map_or(own, |block| block.number);
        let next = (1..=BLOCK_COUNT).find_map(|step| claim((last + step) % BLOCK_COUNT));
        held.push_front(next.expect("a block of ports is free"));
        held.truncate(HELD_MAX);
    }
}

fn claim(number: u16) -> Option<Block> {
    let first = FIRST_PORT + number * BLOCK_LENGTH;
    Some(Block { number, unused: first + 1..first + BLOCK_LENGTH, _claim: listen(first)? })
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}
