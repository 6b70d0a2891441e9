//! Finds the addresses under which other machines know this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Returns the address from which this machine reaches `target`. No packet goes there.
pub fn source_address_for(target: SocketAddr) -> Option<IpAddr> {
    let any = match target {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };

    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).and_then(|()| socket.local_addr()).ok().map(|address| address.ip())
}

/// Returns the addresses at which other machines may reach a socket that listens on `any`, which is
/// `0.0.0.0` or `::`. Those of IPv4 come first.
pub fn own_addresses(any: IpAddr) -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default().into_iter();
    let mut usable = Vec::from_iter(interfaces.filter(|interface| {
        !interface.is_loopback()
            && !interface.is_link_local()
            && listener_accepts(any, interface.ip())
    }));

    // A tunnel does not tell whether it is up, so that only decides the order.
    usable.sort_by_key(|interface| (!interface.is_oper_up(), interface.ip().is_ipv6()));
    usable.iter().map(if_addrs::Interface::ip).collect()
}

/// Returns whether a socket that listens on `any` gets what is sent to `address`.
pub const fn listener_accepts(any: IpAddr, address: IpAddr) -> bool {
    any.is_ipv6() || address.is_ipv4()
}
