//! Lets a submitter whose connection has broken come back to the process that runs its tasks.
//!
//! A further login starts a process that only passes bytes between its standard streams and a
//! socket of that one. Through a second socket, a later run of the job ends the commands that an
//! earlier one could not reach at its end.

use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use althing_macros::compile_once;
use althing_os::LOCAL_SOCKET_PREFIX;
use rustix::process::geteuid;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, copy, split};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::link::{Disconnect, LinkEnding, Session, standard_streams};

/// After a closed connection, a host waits for a lease divided by this number. A killed submitter
/// closes its connection too, and its commands must end before their leases do.
const CLOSED_WAIT_DIVISOR: u32 = 3;
/// How long a worker waits for an earlier one to end its commands. It is longer than that takes.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_secs(1);

/// Connects the standard streams to the session with this name. Fails if it has ended.
#[compile_once]
pub async fn attach(name: &str) -> io::Result<()> {
    let socket = UnixStream::connect(socket_path(name)).await?;
    require_same_user(&socket)?;

    let (mut from_agent, mut to_agent) = socket.into_split();
    let (mut input, mut output) = split(standard_streams()?);
    tokio::select! {
        copied = copy(&mut input, &mut to_agent) => copied.map(drop),
        copied = copy(&mut from_agent, &mut output) => copied.map(drop),
    }
}

/// Ends the commands of the earlier worker at `job_socket`, if its submitter is silent, and waits
/// for that. Returns the listener at which a later worker does the same.
pub(super) async fn take_over_job_socket(job_socket: &str) -> Option<Listener> {
    if let Ok(mut earlier) = UnixStream::connect(socket_path(job_socket)).await {
        let _ = timeout(TAKEOVER_TIMEOUT, earlier.read_u8()).await;
    }
    Listener::open(job_socket).ok()
}

/// Resolves when a later worker connects while the submitter is silent. The later worker waits
/// until the result is dropped.
pub(super) async fn next_successor(
    listener: Option<&Listener>,
    is_submitter_silent: impl Fn() -> bool,
) -> UnixStream {
    let Some(listener) = listener else { return pending().await };
    loop {
        let later = listener.accept().await;
        if is_submitter_silent() {
            return later;
        }
    }
}

/// Carries `session` over the `first` connection and any later one. Returns when the link is
/// closed, or has had no connection for the `grace` time.
pub(super) async fn keep_connected(
    mut session: Session,
    first: impl AsyncRead + AsyncWrite,
    name: &str,
    grace: Duration,
) {
    let Ok(listener) = Listener::open(name) else {
        return drop(session.use_connection(first).await);
    };

    let mut next = listener.carry_until_replaced(&mut session, first, grace).await;
    while let Some(connection) = next {
        next = listener.carry_until_replaced(&mut session, connection, grace).await;
    }
}

pub(super) struct Listener {
    socket: UnixListener,
    path: PathBuf,
}

impl Listener {
    fn open(name: &str) -> io::Result<Self> {
        let path = socket_path(name);
        Ok(Self { socket: UnixListener::bind(&path)?, path })
    }

    /// Returns the connection that follows this one.
    async fn carry_until_replaced(
        &self,
        session: &mut Session,
        connection: impl AsyncRead + AsyncWrite,
        grace: Duration,
    ) -> Option<UnixStream> {
        // The submitter can notice a break sooner than this side.
        let Disconnect { end, .. } = tokio::select! {
            carried = session.use_connection(connection) => carried.err()?,
            next = self.accept() => return Some(next),
        };

        let wait = match end {
            LinkEnding::Silent => grace,
            LinkEnding::Closed => grace.min(session.silence_limit() / CLOSED_WAIT_DIVISOR),
        };
        tokio::select! {
            next = timeout(wait, self.accept()) => next.ok(),
            () = session.closed() => None,
        }
    }

    async fn accept(&self) -> UnixStream {
        loop {
            match self.socket.accept().await {
                Ok((socket, _)) if require_same_user(&socket).is_ok() => return socket,
                Ok(_) => {}
                // The tasks can have taken all file descriptors.
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        // On Linux the socket has an abstract name, and no file.
        let _ = std::fs::remove_file(&self.path);
    }
}

fn socket_path(name: &str) -> PathBuf {
    format!("{LOCAL_SOCKET_PREFIX}althing-link-{name}").into()
}

fn require_same_user(socket: &UnixStream) -> io::Result<()> {
    if socket.peer_cred()?.uid() == geteuid().as_raw() {
        Ok(())
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}
