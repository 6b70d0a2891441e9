//! Binds the TCP and Unix sockets of a node.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use althing_node::Socket;
use rustix::fs::{Access, access};

use crate::client::Address;
use crate::failure::{Failure, Kind};

/// The addresses that a node listens on. `client` and `peer` are never empty.
#[derive(Debug, Default)]
pub(crate) struct ListenAddresses {
    pub(crate) client: Vec<ListenAddress>,
    pub(crate) peer: Vec<Address>,
    pub(crate) metrics: Vec<ListenAddress>,
}

/// An address for clients or metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListenAddress {
    pub(crate) place: Place,
    /// Whether it has no TLS, even if the node has a certificate for clients.
    pub(crate) is_plain: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Tcp(Address),
    Unix(PathBuf),
}

impl ListenAddress {
    /// Fails if this user could not create the Unix socket. It changes nothing.
    pub(crate) fn check_rights(&self) -> Result<(), Failure> {
        let Place::Unix(path) = &self.place else { return Ok(()) };
        if path.exists() && !is_socket(path) {
            return Err(socket_failure(path, &ErrorKind::AddrInUse.into()));
        }
        let full = Path::new(".").join(path);
        let folder = full.parent().unwrap_or(&full);
        let checked = SocketAddr::from_pathname(path)
            .and_then(|_| Ok(access(folder, Access::WRITE_OK | Access::EXEC_OK)?));
        checked.map_err(|error| socket_failure(path, &error))
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => path.display().fmt(f),
        }
    }
}

/// The file of a Unix socket. Dropping it removes the file.
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The next start replaces a file that stays.
        let _ = std::fs::remove_file(&self.0);
    }
}

pub(super) fn bind_sockets(
    addresses: &[ListenAddress],
    flag: &str,
) -> Result<(Vec<Socket>, Vec<SocketFile>), Failure> {
    let mut sockets = Vec::new();
    let mut files = Vec::new();
    for ListenAddress { place, is_plain } in addresses {
        let socket: Socket = match place {
            Place::Tcp(address) => bind(address, flag)?.into(),
            Place::Unix(path) => {
                let socket = bind_unix(path).map_err(|error| socket_failure(path, &error))?;
                files.push(SocketFile(path.clone()));
                socket.into()
            }
        };
        sockets.push(if *is_plain { socket.without_tls() } else { socket });
    }
    Ok((sockets, files))
}

/// Replaces the socket of a killed process, but neither that of a running one nor another file.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    if is_socket(path)
        && UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    {
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

fn is_socket(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|it| it.file_type().is_socket())
}

fn socket_failure(path: &Path, error: &io::Error) -> Failure {
    let hint = match error.kind() {
        ErrorKind::AddrInUse if is_socket(path) => {
            "stop the process that uses this file, or choose another"
        }
        ErrorKind::AddrInUse => "this file is not a socket; move it away, or choose another",
        _ => "choose a short path in a folder that this user can write to",
    };
    Failure::new(Kind::Other, format!("cannot listen on {}", path.display()))
        .cause(error)
        .hint(hint)
}

pub(crate) fn bind_all(addresses: &[Address], flag: &str) -> Result<Vec<TcpListener>, Failure> {
    addresses.iter().map(|address| bind(address, flag)).collect()
}

/// Binds a listener. An error names `flag` as the setting to change.
fn bind(address: &Address, flag: &str) -> Result<TcpListener, Failure> {
    TcpListener::bind(address.to_string()).map_err(|error| {
        let hint = match error.kind() {
            ErrorKind::AddrInUse => "stop the process that uses this port, or choose another port",
            _ => "check the address",
        };
        Failure::new(Kind::Other, format!("cannot listen on {address}"))
            .cause(error)
            .hint(format!("{hint} with {flag}"))
    })
}
