//! The engine `zookeeper://`: an ensemble of ZooKeeper, 3.5.3 or newer.
//!
//! A lease is a session of its own, a place an ephemeral node of it, and its token the number of
//! the transaction that made the node: that grows over all nodes, for as long as the ensemble has
//! its data. A claim makes its node and lists the line at once, and watches only the nodes in its
//! way. The claim's name is a part of the node's, so that after an answer that was lost the node is
//! found again and no second one is made; and a node of another session is never taken for one's
//! own.
//!
//! What the ensemble removes again by itself are the nodes of lines that nobody stands in: they are
//! containers.
//!
//! The URL's path is below which node everything is, `althing` if there is none. With a user and a
//! password, nobody else may touch what we make. Servers bound the length of a session, and so of a
//! lease; [`leases`] says why a lease is a little shorter than its session.

mod ensemble;
mod entries;
mod leases;
mod lines;
mod nodes;

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::names::MemberNames;
use crate::engine::{Durability, Engine, Guarantees, Reach, Wakes};
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};
use ensemble::{Ensemble, TIMEOUT, in_time, judge};
use leases::Leases;
use nodes::{Paths, encode};

/// The oldest version whose containers can be relied on.
const VERSION_MIN: [u32; 3] = [3, 5, 3];
/// A session for which the servers grant the shortest that they have, if that is longer.
const SHORT: Duration = Duration::from_secs(1);
/// What [`SHORT`] becomes on servers that are set up as they come.
const SHORTEST_USUAL: Duration = Duration::from_secs(4);

/// An ensemble.
#[derive(Debug)]
struct ZooKeeper {
    ensemble: Ensemble,
    paths: Paths,
    leases: Leases,
    names: MemberNames,
    guarantees: Guarantees,
}

impl Engine for ZooKeeper {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }
}

/// Connects to the ensemble that a URL names.
pub(crate) async fn open(url: &EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    url.finish()?;
    let path = url.path().trim_matches('/');
    let parts: Vec<String> = path.split('/').filter(|part| !part.is_empty()).map(encode).collect();
    let root = if parts.is_empty() { "althing".to_owned() } else { parts.join("/") };
    let ensemble = Ensemble::of(url);
    let version = version(ensemble.addresses()).await;
    let addresses = ensemble.addresses().join(", ");
    let shown = version.as_ref().map_or_else(String::new, |(shown, _)| format!(" {shown}"));
    let engine = format!("ZooKeeper{shown} at {addresses}");
    if version.is_some_and(|(_, version)| version < VERSION_MIN) {
        let message = format!("{engine} is too old");
        return Err(
            Error::new(ErrorKind::Unsupported, message).with_hint("upgrade to 3.5.3 or newer")
        );
    }
    let shared = ensemble.shared(Instant::now() + TIMEOUT).await.map_err(judge)?;
    let (longest, config) = (shared.session_timeout(), in_time(shared.get_config()).await);
    // At the connection limit, the next session has to replace this one.
    drop(shared);
    let short = ensemble.begin(SHORT).await;
    let shortest = short.map_or(SHORTEST_USUAL, |client| client.session_timeout());
    let leases = Leases::new(shortest);
    // One server alone has no such list, and one that we may not read tells nothing.
    let config = config.map(|(config, _)| config).unwrap_or_default();
    let voters = String::from_utf8_lossy(&config).matches(":participant").count();
    let guarantees = Guarantees {
        engine,
        reach: Reach::Network,
        durability: if voters >= 3 { Durability::Minority } else { Durability::Restart },
        is_fair: true,
        wakes: Wakes::Told,
        lease: (leases.within(shortest), leases.within(longest)),
        has_expiring_entries: false,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: Vec::new(),
    };
    let paths = Paths::new(&root);
    Ok(Arc::new(ZooKeeper { ensemble, paths, leases, names: MemberNames::default(), guarantees }))
}

/// The version of the first server that tells it, as it tells it and as numbers. Those that are set
/// up to tell nobody are taken for new ones.
async fn version(addresses: &[String]) -> Option<(String, [u32; 3])> {
    for address in addresses {
        let asked = async {
            let mut stream = TcpStream::connect(address).await.ok()?;
            stream.write_all(b"srvr").await.ok()?;
            let mut answer = String::new();
            stream.take(4096).read_to_string(&mut answer).await.ok()?;
            read_version(&answer)
        };
        if let Ok(Some(version)) = timeout(TIMEOUT / 5, asked).await {
            return Some(version);
        }
    }
    None
}

fn read_version(answer: &str) -> Option<(String, [u32; 3])> {
    let shown = answer.strip_prefix("Zookeeper version: ")?.split(['-', ',']).next()?;
    let mut numbers = shown.split('.').map(str::parse);
    let mut next = || numbers.next()?.ok();
    Some((shown.to_owned(), [next()?, next()?, next()?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_tells_its_version() {
        let answer = "Zookeeper version: 3.8.0-${mvngit.commit.id}, built on 2024-06-16\nLatency";
        assert_eq!(read_version(answer), Some(("3.8.0".to_owned(), [3, 8, 0])));
        assert_eq!(read_version("srvr is not executed because it is not in the whitelist."), None);
    }
}
