//! Free TCP ports on loopback.

use std::collections::VecDeque;
use std::net::TcpListener;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// The ports lie below the ephemeral range, so no outgoing connection takes one.
const FIRST_PORT: u16 = 10_000;
const BLOCK_COUNT: u16 = 400;
const BLOCK_LENGTH: u16 = 50;
/// Their buses lie between the last block and the ephemeral range.
const BLOCKS_WITH_BUS: Range<u16> = 200..255;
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
///
/// This also raises the process's limit of open files. Tests of servers hold thousands of sockets,
/// and a shell allows 1,024 on Linux and 256 on macOS.
pub fn free_port() -> u16 {
    static HELD: Mutex<VecDeque<Block>> = Mutex::new(VecDeque::new());
    take(&HELD, 0..BLOCK_COUNT)
}

/// Like [`free_port`], and no test gets the port 10,000 above it. Redis has its cluster bus there.
pub fn free_port_with_bus() -> u16 {
    static HELD: Mutex<VecDeque<Block>> = Mutex::new(VecDeque::new());
    take(&HELD, BLOCKS_WITH_BUS)
}

fn take(held: &Mutex<VecDeque<Block>>, blocks: Range<u16>) -> u16 {
    althing_os::process::raise_file_limit();
    let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        let is_free = |port: &u16| listen(*port).is_some();
        if let Some(port) = held.front_mut().and_then(|block| block.unused.find(is_free)) {
            return port;
        }
        let own = (std::process::id() % u32::from(BLOCK_COUNT)) as u16;
        let last = held.front().map_or(own, |block| block.number);
        let numbers = (1..=BLOCK_COUNT).map(|step| (last + step) % BLOCK_COUNT);
        let next = numbers.filter(|number| blocks.contains(number)).find_map(claim);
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
