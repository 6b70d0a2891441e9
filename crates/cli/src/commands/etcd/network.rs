//! The addresses that a node listens on and advertises.

use super::cluster::{self, PEER_URL_DEFAULT};
use super::convert::Server;
use super::url::{ClientUrl, Url};
use super::values::Values;
use crate::failure::Failure;
use crate::server::ListenAddresses;

pub(super) fn configure(values: &Values, server: &mut Server) -> Result<(), Failure> {
    let urls = |key, default| {
        let default = || ClientUrl::parse_list(default).unwrap_or_default();
        values.parse(key, ClientUrl::parse_list).map(|urls| urls.unwrap_or_else(default))
    };
    let mut clients = urls("listen-client-urls", "http://localhost:2379")?;
    let advertised = values.parse("advertise-client-urls", ClientUrl::parse_list)?;
    server.launch.node.advertise_client =
        advertised.as_ref().unwrap_or(&clients).iter().map(ClientUrl::to_string).collect();
    clients.extend(urls("listen-client-http-urls", "")?);
    let peers = values.parse("listen-peer-urls", Url::parse_list)?;
    let peers = peers.or_else(|| Url::parse_list(PEER_URL_DEFAULT).ok()).unwrap_or_default();
    server.launch.addresses = ListenAddresses {
        client: distinct(clients.iter().map(ClientUrl::listen_address)),
        peer: distinct(peers.iter().map(|it| ClientUrl::Tcp(it.clone()).listen_address())),
        metrics: distinct(urls("listen-metrics-urls", "")?.iter().map(ClientUrl::listen_address)),
    };
    server.launch.options.peer_urls = cluster::listed_urls(values, &peers);
    let clients = clients.iter().filter_map(|url| match url {
        ClientUrl::Tcp(url) => Some(url),
        ClientUrl::Unix { .. } => None,
    });
    let exposed = clients.chain(&peers).filter(|it| !it.is_tls && !it.address.is_loopback());
    server
        .warnings
        .extend(exposed.map(|url| format!("other machines can reach {url} without TLS")));
    Ok(())
}

fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}
