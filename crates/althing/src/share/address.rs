//! Chooses where a peer listens, and the address that it gives to the others.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, lookup_host};

use super::Share;
use crate::{Error, ErrorKind, route};

/// Returns the listener, and its `HOST:PORT` for others.
pub(super) async fn bind(share: &Share) -> Result<(TcpListener, String), Error> {
    let own = route_to(share.althing.host.as_deref()).await.filter(|it| !it.is_loopback());
    let wanted = match (share.listen, &share.advertise) {
        (Some(address), _) => address,
        (None, Some(text)) => {
            let (host, port) = split(text)?;
            let any = if host.starts_with('[') {
                Ipv6Addr::UNSPECIFIED.into()
            } else {
                Ipv4Addr::UNSPECIFIED.into()
            };
            SocketAddr::new(any, port.unwrap_or(0))
        }
        (None, None) => SocketAddr::new(own.unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()), 0),
    };
    let bind = async {
        let listener = TcpListener::bind(wanted).await?;
        std::io::Result::Ok((listener.local_addr()?, listener))
    };
    let (local, listener) = bind.await.map_err(|error| {
        Error::new(ErrorKind::Input, format!("cannot listen on {wanted}"))
            .with_source(error)
            .with_hint("choose an address of this machine, and a free port or 0")
    })?;
    let address = match (&share.advertise, own) {
        (Some(text), _) => {
            let (host, port) = split(text)?;
            format!("{host}:{}", port.unwrap_or_else(|| local.port()))
        }
        _ if !local.ip().is_unspecified() => local.to_string(),
        (None, Some(own)) => SocketAddr::new(own, local.port()).to_string(),
        (None, None) => {
            let message = "the engine is local, so this machine's address for others is unknown";
            return Err(Error::new(ErrorKind::Input, message)
                .with_hint("listen on that address, or advertise it"));
        }
    };
    Ok((listener, address))
}

async fn route_to(host: Option<&str>) -> Option<IpAddr> {
    lookup_host((host?, 1)).await.ok()?.find_map(route::own_address)
}

fn split(text: &str) -> Result<(&str, Option<u16>), Error> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, Some(port.parse().unwrap_or(0))),
        None => (text, None),
    };
    let is_name = host.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it));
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
    assert_eq!(split("[::1]").ok(), Some(("[::1]", None)));
    assert_eq!(split("node-7:80").ok(), Some(("node-7", Some(80))));
    assert!(["", "0.0.0.0:1", "a:0", "a:b", "a b", "::1"].iter().all(|it| split(it).is_err()));
}
