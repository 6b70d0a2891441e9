//! The `zookeeper://` engine, for ZooKeeper 3.5.3 or newer.
//!
//! A lease is a session, and a member is an ephemeral node of that session. Its token is the zxid
//! that created the node, which increases across all nodes for as long as the ensemble keeps its
//! data. A claim creates its node and lists the queue in one round trip, then watches only its
//! blockers. The node's name contains the claim ID, so a retry after a lost response finds the node
//! instead of creating another. Nodes of other sessions are never mistaken for it.
//!
//! The parent node of each queue is a container, which the servers delete once it is empty.
//!
//! The URL's path is the root node, `althing` by default. With a user and password, only that user
//! can access the created nodes. The servers limit session timeouts, and thereby leases; [`leases`]
//! explains why a lease is slightly shorter than its session.

mod ensemble;
mod entries;
mod first_contact;
mod leases;
mod nodes;
mod wait_queues;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::engine::{Durability, Engine, Guarantees, Reach, Wakes};
use althing_engine_api::support::format::Format;
use althing_engine_api::support::member_names::MemberNameCache;
use althing_engine_api::{Error, ErrorKind};

use ensemble::{Ensemble, with_timeout};
use first_contact::{Survey, first_session};
use leases::Leases;
use nodes::{Paths, encode};

const FORMAT: Format = Format { subject: "the data in", number: 1 };

/// The oldest version with reliable container nodes.
const VERSION_MIN: [u32; 3] = [3, 5, 3];
/// The session timeout requested to discover the servers' minimum.
const PROBE_SESSION_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum session timeout of the default server configuration.
const DEFAULT_MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(4);

/// The engine on one ZooKeeper ensemble.
#[derive(Debug)]
struct ZooKeeper {
    ensemble: Ensemble,
    paths: Paths,
    leases: Leases,
    names: MemberNameCache,
    guarantees: Guarantees,
}

impl Engine for ZooKeeper {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }
}

/// Connects to the ensemble that the URL names.
pub(crate) async fn open(url: &EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    url.finish()?;
    let path = url.path().trim_matches('/');
    let parts: Vec<String> = path.split('/').filter(|part| !part.is_empty()).map(encode).collect();
    let root = if parts.is_empty() { "althing".to_owned() } else { parts.join("/") };
    let ensemble = Ensemble::of(url);
    let survey = Survey::of(ensemble.addresses()).await;
    let version = survey.version.as_ref();
    let addresses = ensemble.addresses().join(", ");
    let shown = version.map_or_else(String::new, |(shown, _)| format!(" {shown}"));
    let engine = format!("ZooKeeper{shown} at {addresses}");
    if version.is_some_and(|(_, version)| *version < VERSION_MIN) {
        let message = format!("{engine} is too old");
        return Err(
            Error::new(ErrorKind::Unsupported, message).with_hint("upgrade to 3.5.3 or newer")
        );
    }
    let shared = first_session(&ensemble, &survey).await?;
    let longest = shared.session_timeout();
    let paths = Paths::new(&root);
    let format_node = paths.format();
    let (config, format) = tokio::join!(
        with_timeout(shared.get_config()),
        with_timeout(shared.get_data(&format_node))
    );
    let format = format.ok().and_then(|(digits, _)| String::from_utf8(digits).ok()?.parse().ok());
    FORMAT.check(&engine, format.unwrap_or(Format::FIRST))?;
    // Frees this connection, because the server's limit may not allow a second session.
    drop(shared);
    let short = ensemble.open_session(PROBE_SESSION_TIMEOUT).await;
    let shortest = short.map_or(DEFAULT_MIN_SESSION_TIMEOUT, |client| client.session_timeout());
    let leases = Leases::new(shortest);
    // A standalone server has no member list. An unreadable list counts as empty.
    let config = config.map(|(config, _)| config).unwrap_or_default();
    let voters = String::from_utf8_lossy(&config).matches(":participant").count();
    let guarantees = Guarantees {
        engine,
        reach: Reach::Network,
        durability: if voters >= 3 { Durability::Minority } else { Durability::Restart },
        is_fair: true,
        wakes: Wakes::Told,
        lease: (
            leases.lease_ttl_for_session_timeout(shortest),
            leases.lease_ttl_for_session_timeout(longest),
        ),
        has_expiring_entries: false,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: Vec::new(),
    };
    Ok(Arc::new(ZooKeeper {
        ensemble,
        paths,
        leases,
        names: MemberNameCache::default(),
        guarantees,
    }))
}
