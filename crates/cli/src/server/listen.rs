//! Binds the TCP and Unix sockets of a node.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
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
    pub(crate) peer: Vec<ListenAddress>,
    pub(crate) metrics: Vec<ListenAddress>,
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListenAddress {
    pub(crate) place: Place,
    /// Whether it has no TLS, even if the node has a certificate.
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

/// Binds each place once. With `adds_ipv6`, `0.0.0.0` stands for the addresses of both families.
pub(super) fn bind_sockets(
    addresses: &[ListenAddress],
    flag: &str,
    adds_ipv6: bool,
) -> Result<(Vec<Socket>, Vec<SocketFile>), Failure> {
    let mut sockets = Vec::new();
    let mut files = Vec::new();
    let with_security = |socket: Socket, own: &ListenAddress| {
        let has_both = addresses.iter().any(|it| it.place == own.place && it != own);
        match own.is_plain {
            _ if has_both => socket.with_optional_tls(),
            true => socket.without_tls(),
            false => socket,
        }
    };
    let mut wildcards = Vec::new();
    for (index, own @ ListenAddress { place, .. }) in addresses.iter().enumerate() {
        if addresses[..index].iter().any(|it| it.place == *place && it != own) {
            continue;
        }
        let socket: Socket = match place {
            Place::Tcp(address) => {
                let socket = bind(address, flag)?;
                let wildcard = socket
                    .local_addr()
                    .ok()
                    .filter(|it| adds_ipv6 && it.ip() == Ipv4Addr::UNSPECIFIED);
                wildcards.extend(wildcard.map(|it| (it.port(), own)));
                socket.into()
            }
            Place::Unix(path) => {
                let socket = bind_unix(path).map_err(|error| socket_failure(path, &error))?;
                files.push(SocketFile(path.clone()));
                socket.into()
            }
        };
        sockets.push(with_security(socket, own));
    }
    for (port, own) in wildcards {
        match bind_ipv6(port) {
            Ok(socket) => sockets.push(with_security(socket.into(), own)),
            Err(error) => tracing::info!("port {port} serves only IPv4: {error}"),
        }
    }
    Ok((sockets, files))
}

fn bind_ipv6(port: u16) -> io::Result<TcpListener> {
    let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.bind(&std::net::SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    // The node sets its own backlog.
    socket.listen(1)?;
    Ok(socket.into())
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
