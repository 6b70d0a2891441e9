//! Chooses where a peer listens, and the addresses that it gives to the others.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use althing_client::route;
use althing_engine_api::{Error, ErrorKind};
use tokio::net::{TcpListener, TcpSocket, lookup_host};

use super::Share;

/// Maximum number of addresses of one peer.
pub(super) const ADDRESSES_MAX: usize = 8;
const LISTEN_BACKLOG: u32 = 1024;

/// Where others may reach a listener.
pub(super) enum Addresses {
    One(String),
    /// Those that the machine has at the time.
    All {
        local: SocketAddr,
        towards_engine: Option<IpAddr>,
    },
}

impl Addresses {
    /// Returns at least one `HOST:PORT`, and the most promising first.
    pub(super) fn list(&self) -> Vec<String> {
        let (local, first) = match self {
            Self::One(address) => return vec![address.clone()],
            Self::All { local, towards_engine } => (local, *towards_engine),
        };

        let first =
            first.filter(|own| !own.is_loopback() && route::listener_accepts(local.ip(), *own));
        let others = route::own_addresses(local.ip()).into_iter().filter(|own| Some(*own) != first);
        let mut all = Vec::from_iter(first.into_iter().chain(others).take(ADDRESSES_MAX));
        if all.is_empty() {
            all.push(Ipv4Addr::LOCALHOST.into());
        }

        all.into_iter().map(|own| SocketAddr::new(own, local.port()).to_string()).collect()
    }
}

pub(super) async fn bind(share: &Share) -> Result<(TcpListener, Addresses), Error> {
    let first_server = share.client.url().and_then(|url| Some(&*url.hosts().first()?.name));
    let towards_engine = own_address_towards(first_server).await;
    let advertised = share.advertise.as_deref().map(split_host_and_port).transpose()?;

    let (listener, local) = match (share.listen, advertised) {
        (Some(address), _) => listen(address),
        (None, Some((_, port))) => listen_everywhere(port.unwrap_or(0)),
        (None, None) if towards_engine.is_some() => listen_everywhere(0),
        (None, None) => listen((Ipv4Addr::LOCALHOST, 0).into()),
    }?;

    let addresses = match advertised {
        Some((host, port)) => {
            Addresses::One(format!("{host}:{}", port.unwrap_or_else(|| local.port())))
        }
        None if local.ip().is_unspecified() => Addresses::All { local, towards_engine },
        None => Addresses::One(local.to_string()),
    };
    Ok((listener, addresses))
}

/// Returns the same settings without a fixed port.
pub(super) fn without_fixed_port(share: &Share) -> Result<Share, Error> {
    let advertised = share.advertise.as_deref().map(split_host_and_port).transpose()?;
    Ok(Share {
        listen: share.listen.map(|address| SocketAddr::new(address.ip(), 0)),
        advertise: advertised.map(|(host, _)| host.to_owned()),
        ..share.clone()
    })
}

fn listen_everywhere(port: u16) -> Result<(TcpListener, SocketAddr), Error> {
    // A system can lack IPv6.
    listen((Ipv6Addr::UNSPECIFIED, port).into())
        .or_else(|_| listen((Ipv4Addr::UNSPECIFIED, port).into()))
}

fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let open = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if address.is_ipv6() {
            socket2::SockRef::from(&socket).set_only_v6(false)?;
        }
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let local = socket.local_addr()?;
        io::Result::Ok((socket.listen(LISTEN_BACKLOG)?, local))
    };

    open().map_err(|error| {
        Error::new(ErrorKind::Input, format!("cannot listen on {address}"))
            .with_source(error)
            .with_hint("choose an address of this machine, and a free port or 0")
    })
}

/// Returns `None` unless other machines can know the engine as `host`. They can if that is this
/// machine's name, which Debian resolves to 127.0.1.1.
async fn own_address_towards(host: Option<&str>) -> Option<IpAddr> {
    let host = host?.to_ascii_lowercase();
    let own =
        lookup_host((&*host, 1)).await.ok()?.find_map(route::source_address_for)?.to_canonical();
    let is_machine_name = host.parse::<IpAddr>().is_err() && !host.contains("localhost");
    (is_machine_name || !own.is_loopback()).then_some(own)
}

fn split_host_and_port(text: &str) -> Result<(&str, Option<u16>), Error> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().unwrap_or(0))),
        None => (text, None),
    };

    let is_name = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let is_host = match format!("{host}:1").parse::<SocketAddr>() {
        Ok(address) => !address.ip().is_unspecified(),
        Err(_) => is_name && !host.is_empty(),
    };

    if is_host && port != Some(0) {
        return Ok((host, port));
    }
    Err(Error::new(ErrorKind::Input, format!("other peers cannot connect to {text:?}"))
        .with_hint("advertise HOST or HOST:PORT, with an IPv6 address in brackets"))
}

#[test]
fn only_an_address_that_others_can_dial_is_advertised() {
    assert_eq!(split_host_and_port("[::1]").ok(), Some(("[::1]", None)));
    assert_eq!(split_host_and_port("node-7:80").ok(), Some(("node-7", Some(80))));
    assert!(
        ["", "0.0.0.0:1", "a:0", "a:b", "a b", "::1"]
            .iter()
            .all(|it| split_host_and_port(it).is_err())
    );
}
