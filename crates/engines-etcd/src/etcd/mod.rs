//! The engines `etcd://` and, with TLS, `etcds://`, for an etcd or Althing cluster.
//!
//! A queue member is a key with a lease, and its fencing token is the key's create revision. The
//! cluster orders all writes, so tokens follow the order of admission even if servers fail. A claim
//! enqueues with one transaction, and watches only the keys that block it. Then it reads its own
//! key again, because its lease may have expired during the wait.
//!
//! Locks and elections use the key layout of `etcdctl lock`, `etcdctl elect` and etcd's own
//! services (see `keys.rs`), so all of them exclude each other. Unlike this engine, those clients
//! do not distinguish a lock from an election of the same name, and treat `a/b` as part of `a`.
//!
//! URL options:
//! - `prefix`: prepended to every key.
//! - `timeout_ms`: the timeout of a request over all endpoints, 5000 by default.
//! - `cacert`, `cert`, `key`: the PEM files for `etcds:`.

mod ages;
pub mod cluster;
mod connection;
mod entries;
mod errors;
pub mod fenced_range;
mod keys;
mod leases;
mod messages;
pub mod optimistic;
mod store;
mod wait_queues;
mod watches;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::engine::{Durability, Engine, Guarantees, Reach, Wakes, Weakness};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::support::LocalNode;
use althing_engine_api::support::member_names::MemberNameCache;
use althing_engine_api::{Error, ErrorKind};
use althing_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{MemberListRequest, StatusRequest, StatusResponse};
use althing_etcd_client::{Client, Retry};
use althing_macros::compile_once;
use futures_util::future::BoxFuture;

use connection::client_from_url;
use errors::none_if_denied;
use leases::{Leases, TTL_SECONDS_MAX};
use store::Store;

/// The oldest supported etcd version, as major and minor.
const VERSION_MIN: (u32, u32) = (3, 4);

/// The engine for one cluster.
struct Etcd {
    /// Prepended to every key.
    prefix: String,
    store: Arc<Store>,
    leases: Arc<Leases>,
    names: MemberNameCache,
    guarantees: Guarantees,
    /// The node of the embedded engine. It stops when this engine is dropped.
    embedded: Option<Box<dyn LocalNode>>,
}

althing_engine_api::debug_fields!(Etcd, guarantees);

impl Engine for Etcd {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        let queues = messages::Queues::new(&self.prefix, self.store.clone(), self.leases.clone());
        Box::pin(async { Ok(Arc::new(queues) as _) })
    }

    fn stopped(&self) -> BoxFuture<'static, ()> {
        self.embedded.as_ref().map_or_else(|| Box::pin(async {}) as _, |node| node.stopped())
    }
}

/// Connects to the cluster that a URL names.
#[doc(hidden)]
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    Ok(Arc::new(connect(url).await?))
}

/// Connects to a cluster through `node`, which runs in this process and listens at `url`.
#[doc(hidden)]
pub fn open_embedded(
    mut url: EngineUrl,
    node: Box<dyn LocalNode>,
) -> BoxFuture<'static, Result<Arc<dyn Engine>, Error>> {
    Box::pin(async move {
        let engine = Etcd { embedded: Some(node), ..connect(&mut url).await? };
        Ok(Arc::new(engine) as _)
    })
}

async fn connect(url: &mut EngineUrl) -> Result<Etcd, Error> {
    let prefix = keys::take_prefix(url);
    let client = client_from_url(url)?;
    if !url.path().is_empty() {
        let message = format!("`{}:` URLs have no path", url.scheme());
        let hint = "set a key prefix with `?prefix=`";
        return Err(Error::new(ErrorKind::Input, message).with_hint(hint));
    }
    let mut store = Store::new(&client);
    let (guarantees, is_proxied) =
        query_guarantees(&store, &client).await.map_err(errors::unknown_to_unreachable)?;
    store.is_proxied = is_proxied;
    let leases = Arc::new(Leases::new(&client));
    let names = MemberNameCache::default();
    Ok(Etcd { prefix, store: Arc::new(store), leases, names, guarantees, embedded: None })
}

/// Derives the guarantees from the cluster's version, alarms and number of voters. Also returns
/// whether the endpoint is a gRPC proxy.
///
/// etcd 3.5.28 to 3.5.31 and early 3.6 show these only to root. Other users get the weakest
/// guarantees.
async fn query_guarantees(store: &Store, client: &Client) -> Result<(Guarantees, bool), Error> {
    let status = async |channel| MaintenanceClient::new(channel).status(StatusRequest {}).await;
    let status =
        none_if_denied(store.connection.call(Retry::Safe, status).await)?.unwrap_or_default();
    let addresses = client.endpoints().join(", ");
    let api = format!("etcd {}", status.version);
    let engine = format!("the cluster with the API of {} at {addresses}", api.trim_end());
    if parse_version(&status.version).is_some_and(|version| version < VERSION_MIN) {
        let (major, minor) = VERSION_MIN;
        let message = format!("{engine} is too old");
        let hint = format!("upgrade to etcd {major}.{minor} or later");
        return Err(Error::new(ErrorKind::Unsupported, message).with_hint(hint));
    }
    let list = MemberListRequest { linearizable: true };
    let list = async |channel| ClusterClient::new(channel).member_list(list).await;
    let list = none_if_denied(store.connection.call(Retry::Safe, list).await)?.unwrap_or_default();
    // A proxy lists itself and other proxies, without IDs, in place of the members.
    let is_proxied = list.members.iter().any(|member| member.id == 0);
    let voters = list.members.iter().filter(|member| !member.is_learner && !is_proxied).count();
    let guarantees = Guarantees {
        engine,
        reach: Reach::Network,
        durability: if voters >= 3 { Durability::Minority } else { Durability::Restart },
        is_fair: true,
        wakes: Wakes::Told,
        // The cluster derives its minimum TTL from its election timeout.
        lease: (Duration::from_secs(2), Duration::from_secs(TTL_SECONDS_MAX)),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: alarm_weaknesses(&status),
    };
    Ok((guarantees, is_proxied))
}

fn parse_version(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.split('.').map(str::parse);
    Some((parts.next()?.ok()?, parts.next()?.ok()?))
}

/// Converts the cluster's active alarms to weaknesses.
fn alarm_weaknesses(status: &StatusResponse) -> Vec<Weakness> {
    let is_raised = |alarm: &str| status.errors.iter().any(|error| error.contains(alarm));
    let corrupt = is_raised("CORRUPT").then(|| Weakness {
        word: "corrupt",
        found: "its members hold different data, so two clients can hold the same lock".to_owned(),
        remedy: "replace the member that `etcdctl alarm list` names".to_owned(),
        is_grave: true,
    });
    let full = is_raised("NOSPACE").then(|| Weakness {
        word: "nospace",
        found: "its storage quota is exceeded, so it rejects new claims".to_owned(),
        remedy: errors::FREE_SPACE_HINT.to_owned(),
        is_grave: false,
    });
    corrupt.into_iter().chain(full).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(parse_version("3.10.1"), Some((3, 10)));
        assert!(parse_version("3.10.1") > parse_version("3.4.23"));
        assert_eq!(parse_version("next"), None);
    }

    #[test]
    fn an_alarm_is_a_weakness() {
        let errors = vec!["memberID:1 alarm:CORRUPT ".to_owned()];
        let status = StatusResponse { errors, ..Default::default() };
        assert!(matches!(&alarm_weaknesses(&status)[..], [Weakness { is_grave: true, .. }]));
        assert!(alarm_weaknesses(&StatusResponse::default()).is_empty());
    }
}
