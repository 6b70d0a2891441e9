//! What one client's put costs with nothing but the syncs and the round trips.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::rates::VALUE_BYTES;

const BLOCK_BYTES: usize = 4096;
const BLOCKS: usize = 4096;

/// Returns the requests per second through three threads. The leader forwards each request, syncs
/// a block as both followers do, and waits for one of them.
pub(super) fn rate(folder: &Path, time: Duration) -> io::Result<f64> {
    let mut followers = Vec::new();
    for _ in 0..2 {
        followers.push(start_node(folder, Vec::new())?);
    }
    let mut leader = start_node(folder, followers)?;
    let start = Instant::now();
    let mut count = 0.0;
    while start.elapsed() < time {
        leader.write_all(&[0; VALUE_BYTES])?;
        leader.read_exact(&mut [0])?;
        count += 1.0;
    }
    Ok(count / start.elapsed().as_secs_f64())
}

/// The node stops when its connection is closed.
fn start_node(folder: &Path, followers: Vec<TcpStream>) -> io::Result<TcpStream> {
    let mut log = tempfile::tempfile_in(folder)?;
    (0..BLOCKS).try_for_each(|_| log.write_all(&[0; BLOCK_BYTES]))?;
    log.sync_all()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let connection = TcpStream::connect(listener.local_addr()?)?;
    connection.set_nodelay(true)?;
    thread::spawn(move || serve(listener.accept()?.0, &log, followers));
    Ok(connection)
}

fn serve(mut caller: TcpStream, log: &File, mut followers: Vec<TcpStream>) -> io::Result<()> {
    caller.set_nodelay(true)?;
    let mut request = [0; VALUE_BYTES];
    for number in 0..usize::MAX {
        caller.read_exact(&mut request)?;
        followers.iter_mut().try_for_each(|it| it.write_all(&request))?;
        log.write_all_at(&[1; BLOCK_BYTES], (number % BLOCKS * BLOCK_BYTES) as u64)?;
        log.sync_data()?;
        // The second follower may be one request behind.
        followers.iter_mut().take(number + 1).try_for_each(|it| it.read_exact(&mut [0]))?;
        caller.write_all(&[0])?;
    }
    Ok(())
}
