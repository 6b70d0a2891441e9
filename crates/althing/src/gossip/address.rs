//! Chooses the sockets of a node and the address that it announces, and looks up its seeds.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use althing_client::route;
use futures_util::future::join_all;
use tokio::net::{TcpListener, lookup_host};
use tokio::time::{sleep, timeout};

use super::Keys;
use super::link::{Link, Request};
use crate::{Error, ErrorKind};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const SEED_LOOKUP_RETRY_DELAY: Duration = Duration::from_secs(1);
const SELF_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of addresses of seeds in use at a time.
const SEEDS_MAX: usize = 16;
/// How many free TCP ports are tried. The same port can be taken for UDP.
const BIND_TRIES: usize = 20;

pub(super) struct Sockets {
    pub(super) tcp: TcpListener,
    pub(super) receiver: tokio::net::UdpSocket,
    /// The same socket, for sending without a wait.
    pub(super) sender: UdpSocket,
    /// Where others reach them.
    pub(super) address: SocketAddr,
}

/// The seeds as the user has named them.
#[derive(Clone)]
pub(super) struct Seeds {
    names: Vec<String>,
    own: SocketAddr,
}

pub(super) async fn bind(
    listen: &str,
    advertise: Option<&str>,
    seeds: &[String],
    has_key: bool,
) -> Result<Sockets, Error> {
    seeds.iter().try_for_each(|seed| require_host_and_port(seed))?;
    let wanted = first_address(listen).await?;
    let (remote_seeds, _) = resolve_remote_seeds(seeds).await;
    let mut address = match advertise {
        Some(text) => first_address(text).await?,
        None => wanted,
    };

    let is_local = wanted.ip().is_loopback() && address.ip().is_loopback();
    let needs_key = !is_local || !remote_seeds.is_empty();
    if needs_key && !has_key {
        return Err(
            input_error("gossip beyond loopback needs a key").with_hint(super::keys::KEY_HINT)
        );
    }
    if address.is_ipv4() != wanted.is_ipv4() && wanted.ip() != Ipv6Addr::UNSPECIFIED {
        return Err(input_error(format!("{wanted} and {address} are of different IP versions")));
    }

    if address.ip().is_unspecified() {
        address.set_ip(discover_own_ip(wanted, seeds).await.ok_or_else(|| {
            input_error(format!("other nodes cannot connect to {address}")).with_hint(
                "no seed beyond loopback shows its address; listen on it, or advertise it",
            )
        })?);
    }
    if let Some(seed) = remote_seeds.first().filter(|_| address.ip().is_loopback()) {
        return Err(input_error(format!("the seed {seed} cannot reach this node at {address}"))
            .with_hint("listen on this machine's address, or on 0.0.0.0"));
    }

    open_sockets(wanted, address).await.map_err(|error| {
        input_error(format!("cannot listen on {wanted}"))
            .with_source(error)
            .with_hint("choose an address of this machine, and a port that is free for TCP and UDP")
    })
}

/// Returns the address by which this machine reaches a seed, or else its only one. A node keeps its
/// address for life, so among several it waits for a seed's name or route, and does not guess.
async fn discover_own_ip(listen: SocketAddr, seeds: &[String]) -> Option<IpAddr> {
    let mut has_warned = false;
    loop {
        let (mut remote, is_name_missing) = resolve_remote_seeds(seeds).await;
        let is_remote = !remote.is_empty();
        remote.retain(|seed| route::listener_accepts(listen.ip(), seed.ip()));
        if let Some(own) = remote.iter().copied().find_map(route::source_address_for) {
            return Some(own);
        }

        let is_open = listen.ip().is_unspecified() && !seeds.is_empty() && !is_remote;
        match route::own_addresses(listen.ip())[..] {
            [only] if is_open => return Some(only),
            _ if remote.is_empty() && !is_name_missing => return None,
            _ => {}
        }

        if !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(
                "waiting for the name or route of a seed ({}), which shows this node's address; \
                 to start at once, listen on that address",
                seeds.join(", ")
            );
        }
        sleep(SEED_LOOKUP_RETRY_DELAY).await;
    }
}

/// Returns the addresses of `seeds` beyond loopback, and whether a name has none at all.
async fn resolve_remote_seeds(seeds: &[String]) -> (Vec<SocketAddr>, bool) {
    let results = join_all(seeds.iter().map(|seed| resolve(seed))).await;
    let is_name_missing = results.iter().any(Result::is_err);
    let found = results.into_iter().flatten().flatten();
    (found.filter(|address| !address.ip().is_loopback()).collect(), is_name_missing)
}

async fn open_sockets(wanted: SocketAddr, mut address: SocketAddr) -> io::Result<Sockets> {
    let mut tries = 1..BIND_TRIES;
    let (tcp, sender) = loop {
        let tcp = TcpListener::bind(wanted).await?;
        match UdpSocket::bind(tcp.local_addr()?) {
            Err(_) if wanted.port() == 0 && tries.next().is_some() => {}
            udp => break (tcp, udp?),
        }
    };

    if address.port() == 0 {
        address.set_port(tcp.local_addr()?.port());
    }
    sender.set_nonblocking(true)?;
    let receiver = tokio::net::UdpSocket::from_std(sender.try_clone()?)?;
    Ok(Sockets { tcp, receiver, sender, address })
}

impl Sockets {
    /// Fails if somebody else answers at the announced address, whose place this node would take.
    pub(super) async fn require_own_address(&self, keys: &Keys) -> Result<(), Error> {
        let own_call = Link::connect_and_request(self.address, keys.clone(), &Request::Members);
        let answer = tokio::select! {
            _ = self.tcp.accept() => return Ok(()),
            // Not every port mapping works from the inside.
            () = sleep(SELF_CONNECT_TIMEOUT) => return Ok(()),
            answer = own_call => answer,
        };
        match answer {
            Err(error) if error.kind() == ErrorKind::Unreachable => {
                tracing::warn!("the advertised address may be wrong: {}", error.message());
                Ok(())
            }
            _ => Err(input_error(format!("another program answers at {}", self.address))
                .with_hint("advertise the address at which others reach this node")),
        }
    }
}

impl Seeds {
    pub(super) const fn new(names: Vec<String>, own: SocketAddr) -> Self {
        Self { names, own }
    }

    /// Returns the addresses that this node can reach, and why one name has none.
    pub(super) async fn resolve(&self) -> (Vec<SocketAddr>, Option<Error>) {
        let usable = async |name: &String| {
            let mut found = resolve(name).await?;
            let is_local = self.own.ip().is_loopback();
            found.retain(|address| {
                address.is_ipv4() == self.own.is_ipv4() && (address.ip().is_loopback() || !is_local)
            });
            if found.is_empty() {
                Err(input_error(format!("{name} has no address that {} can reach", self.own)))
            } else {
                Ok(found)
            }
        };

        let results = join_all(self.names.iter().map(usable)).await;
        let problem = results.iter().find_map(|result| result.clone().err());

        let mut all = Vec::from_iter(results.into_iter().flatten().flatten());
        all.retain(|address| *address != self.own);
        rand::seq::SliceRandom::shuffle(&mut all[..], &mut rand::rng());
        all.truncate(SEEDS_MAX);
        (all, problem)
    }
}

/// Returns at least one address, those of IPv4 first.
pub(super) async fn resolve(text: &str) -> Result<Vec<SocketAddr>, Error> {
    require_host_and_port(text)?;
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(text))
        .await
        .unwrap_or_else(|elapsed| Err(elapsed.into()));
    let unknown = || Error::new(ErrorKind::Unreachable, format!("cannot look up {text:?}"));
    let mut found = Vec::from_iter(found.map_err(|error| unknown().with_source(error))?);

    found.sort_by_key(SocketAddr::is_ipv6);
    if found.is_empty() { Err(unknown()) } else { Ok(found) }
}

async fn first_address(text: &str) -> Result<SocketAddr, Error> {
    Ok(resolve(text).await?[0])
}

fn require_host_and_port(text: &str) -> Result<(), Error> {
    let is_host = |host: &str| {
        !host.is_empty()
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    let is_named = text
        .split_once(':')
        .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok());

    if is_named || text.parse::<SocketAddr>().is_ok() {
        return Ok(());
    }
    Err(input_error(format!("{text:?} is no address"))
        .with_hint("write HOST:PORT, with an IPv6 address in brackets"))
}

fn input_error(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Input, message)
}
