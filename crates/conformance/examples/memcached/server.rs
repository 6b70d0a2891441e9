//! Starts and stops a local memcached process.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

/// Maximum number of readiness checks while a server starts.
const READY_CHECKS_MAX: u32 = 1_000;
const READY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A running memcached process. Dropping it kills the process.
pub(crate) struct Memcached {
    process: Child,
    address: String,
}

impl Memcached {
    /// Starts `program` on a free port and waits until it responds.
    pub(crate) fn start(program: &Path) -> io::Result<Self> {
        // Retry, because another process can take the port before memcached binds it.
        for _ in 0..10 {
            if let Some(server) = Self::try_start(program)? {
                return Ok(server);
            }
        }
        Err(io::Error::other("memcached failed to start"))
    }

    /// Returns `None` if the process exits or does not respond in time.
    fn try_start(program: &Path) -> io::Result<Option<Self>> {
        let port = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port();
        // memcached requires `-u` when run as root, and ignores it otherwise.
        let process = Command::new(program)
            .args(["-l", "127.0.0.1", "-U", "0", "-t", "1", "-m", "16", "-u", "root"])
            .args(["-p", &port.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let mut server = Self { process, address: format!("127.0.0.1:{port}") };
        for _ in 0..READY_CHECKS_MAX {
            if server.process.try_wait()?.is_some() {
                return Ok(None);
            }
            if server.is_listening().unwrap_or(false) {
                return Ok(Some(server));
            }
            pause();
        }
        Ok(None)
    }

    /// Checks that the server at `address` reports the pid of the child process.
    fn is_listening(&self) -> io::Result<bool> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.write_all(b"stats\r\nquit\r\n")?;
        let pid = format!("STAT pid {}", self.process.id());
        let mut lines = BufReader::new(stream).lines().take(200);
        Ok(lines.any(|line| line.is_ok_and(|line| line == pid)))
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Kills the process, simulating a crash, and waits for it to exit.
    pub(crate) fn kill(&mut self) -> io::Result<()> {
        self.process.kill()?;
        self.process.wait().map(|_| ())
    }
}

impl Drop for Memcached {
    fn drop(&mut self) {
        // Ignore the error: the process may have exited already.
        let _ = self.kill();
    }
}

fn pause() {
    thread::sleep(READY_CHECK_INTERVAL);
}
