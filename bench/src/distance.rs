//! Delays the traffic between nodes. A proxy needs neither root nor a module of the kernel.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

/// The host on which a node listens behind its proxy.
pub(crate) const HIDDEN_HOST: &str = "127.0.0.2";
const CHUNK_BYTES_MAX: usize = 64 << 10;
const CHUNKS_IN_FLIGHT_MAX: usize = 1024;

/// Forwards this port of 127.0.0.1 to [`HIDDEN_HOST`] until the process ends. It has threads,
/// because a timer of tokio rounds to milliseconds.
pub(crate) fn delay_port(port: u16, round_trip: Duration) -> io::Result<()> {
    let listener = TcpListener::bind(("127.0.0.1", port))?;
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            // A peer dials again if this node has not started yet.
            let _ = TcpStream::connect((HIDDEN_HOST, port)).and_then(|node| {
                forward(caller.try_clone()?, node.try_clone()?, round_trip / 2)?;
                forward(node, caller, round_trip / 2)
            });
        }
    });
    Ok(())
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = sync_channel(CHUNKS_IN_FLIGHT_MAX);
    thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        while let Ok(size @ 1..) = from.read(&mut buffer)
            && sender.send((Instant::now() + delay, buffer[..size].to_vec())).is_ok()
        {}
    });
    thread::spawn(move || {
        let _ = in_flight.iter().try_for_each(|(due, chunk): (Instant, Vec<u8>)| {
            thread::sleep(due - Instant::now());
            to.write_all(&chunk)
        });
        to.shutdown(Shutdown::Both)
    });
    Ok(())
}
