//! Options and addresses of sockets that only Linux has.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

/// Makes a TCP connection fail if sent data has no acknowledgement after `timeout`. Other systems
/// than Linux keep their own limit.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "it does nothing there"))]
pub fn limit_unacknowledged_time(socket: &socket2::Socket, timeout: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(timeout))?;
    Ok(())
}

/// Returns the address of a Unix socket: a path, or on Linux also `@` and an abstract name.
pub fn unix_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
