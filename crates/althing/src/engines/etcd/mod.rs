//! The engines `etcd://` and, under TLS, `etcds://`: a cluster of etcd, or one of Althing.
//!
//! A place is a key on a lease of the cluster, and its token the revision that created the key. The
//! cluster orders all writes, so that tokens are in the order of admission whatever happens to a
//! member. A claim gets in with one transaction, waits for the deletion of the places in its way
//! and of no others, and looks for its own key again afterwards: its lease may have ended while it
//! waited.
//!
//! Locks and elections have the keys that `etcdctl lock`, `etcdctl elect` and etcd's own services
//! expect (see [`keys`]), so that all of them exclude each other. These do not tell a lock from an
//! election of the same name, and take those named `a/b` for a part of `a`; ours do.
//!
//! Options of the URL: `prefix` stands before every key; `timeout_ms` is how long a call may take,
//! over all members, 5000 if not given; for `etcds:`, the files `cacert`, `cert` and `key`.

#[cfg(feature = "transactions")]
pub(crate) mod changes;
mod connection;
mod entries;
mod errors;
mod keys;
mod leases;
#[cfg(feature = "transactions")]
pub(crate) mod ledger;
mod lines;
mod store;
mod watches;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_etcd_api::etcdserverpb::cluster_client::ClusterClient;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{MemberListRequest, StatusRequest, StatusResponse};
use althing_etcd_client::{Client, Retry};

use super::names::MemberNames;
use crate::engine::{Durability, Engine, Guarantees, Reach, Wakes, Weakness};
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};
use connection::client_from_url;
use errors::if_permitted;
use leases::{Leases, SECONDS_MAX};
use store::Store;

/// The oldest version that has all we need and is tried.
const VERSION_MIN: (u32, u32) = (3, 4);

/// A cluster.
struct Etcd {
    /// What all keys begin with.
    prefix: String,
    store: Store,
    leases: Leases,
    names: MemberNames,
    guarantees: Guarantees,
    /// The node of the embedded engine. It stops when this engine is dropped.
    #[cfg(feature = "embedded")]
    embedded: Option<super::embedded::EmbeddedNode>,
}

impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd").field("guarantees", &self.guarantees).finish_non_exhaustive()
    }
}

impl Engine for Etcd {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    #[cfg(feature = "embedded")]
    fn stopped(&self) -> futures_util::future::BoxFuture<'static, ()> {
        self.embedded.as_ref().map_or_else(|| Box::pin(async {}) as _, |node| node.stopped())
    }
}

/// Connects to the cluster that a URL names.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    Ok(Arc::new(connect(url).await?))
}

/// Connects to a cluster through `node`, which runs in this process and listens at `url`.
#[cfg(feature = "embedded")]
pub(super) async fn open_embedded(
    url: &mut EngineUrl,
    node: super::embedded::EmbeddedNode,
) -> Result<Arc<dyn Engine>, Error> {
    Ok(Arc::new(Etcd { embedded: Some(node), ..connect(url).await? }))
}

async fn connect(url: &mut EngineUrl) -> Result<Etcd, Error> {
    let prefix = keys::prefix(url);
    let client = client_from_url(url)?;
    if !url.path().is_empty() {
        let message = format!("a URL of `{}:` has nothing after its hosts", url.scheme());
        let hint = "name what all keys begin with in `?prefix=`";
        return Err(Error::new(ErrorKind::Input, message).hint(hint));
    }
    let store = Store::new(&client);
    let guarantees = ask(&store, &client).await.map_err(errors::while_connecting)?;
    let leases = Leases::new(&client);
    let names = MemberNames::default();
    Ok(Etcd {
        prefix,
        store,
        leases,
        names,
        guarantees,
        #[cfg(feature = "embedded")]
        embedded: None,
    })
}

/// Asks a member what the cluster is, and how it is.
///
/// etcd 3.5.28 to 3.5.31 and early 3.6 answer only root. Other users get the weakest guarantees.
async fn ask(store: &Store, client: &Client) -> Result<Guarantees, Error> {
    let status = async |channel| MaintenanceClient::new(channel).status(StatusRequest {}).await;
    let status = if_permitted(store.calls.call(Retry::Safe, status).await)?.unwrap_or_default();
    let addresses = client.endpoints().join(", ");
    let api = format!("etcd {}", status.version);
    let engine = format!("the cluster with the API of {} at {addresses}", api.trim_end());
    if version(&status.version).is_some_and(|version| version < VERSION_MIN) {
        let (major, minor) = VERSION_MIN;
        let message = format!("{engine} is too old");
        let hint = format!("it takes etcd {major}.{minor} or a newer one");
        return Err(Error::new(ErrorKind::Unsupported, message).hint(hint));
    }
    let list = MemberListRequest { linearizable: true };
    let list = async |channel| ClusterClient::new(channel).member_list(list).await;
    let list = if_permitted(store.calls.call(Retry::Safe, list).await)?.unwrap_or_default();
    let voters = list.members.iter().filter(|member| !member.is_learner).count();
    Ok(Guarantees {
        engine,
        reach: Reach::Network,
        durability: if voters >= 3 { Durability::Minority } else { Durability::Restart },
        is_fair: true,
        wakes: Wakes::Told,
        // What a cluster has as its shortest follows from the time in which it elects a leader.
        lease: (Duration::from_secs(2), Duration::from_secs(SECONDS_MAX)),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: weaknesses(&status),
    })
}

fn version(text: &str) -> Option<(u32, u32)> {
    let mut parts = text.split('.').map(str::parse);
    Some((parts.next()?.ok()?, parts.next()?.ok()?))
}

/// What the alarms of a cluster mean for us.
fn weaknesses(status: &StatusResponse) -> Vec<Weakness> {
    let is_raised = |alarm: &str| status.errors.iter().any(|error| error.contains(alarm));
    let corrupt = is_raised("CORRUPT").then(|| Weakness {
        word: "corrupt",
        found: "its members hold different data, so that two can be told that they hold a lock"
            .to_owned(),
        remedy: "replace the member that `etcdctl alarm list` names".to_owned(),
        is_grave: true,
    });
    let full = is_raised("NOSPACE").then(|| Weakness {
        word: "nospace",
        found: "its store is full, so that it takes no more claims".to_owned(),
        remedy: errors::FREE_SPACE.to_owned(),
        is_grave: false,
    });
    corrupt.into_iter().chain(full).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(version("3.10.1"), Some((3, 10)));
        assert!(version("3.10.1") > version("3.4.23"));
        assert_eq!(version("next"), None);
    }

    #[test]
    fn an_alarm_is_a_weakness() {
        let errors = vec!["memberID:1 alarm:CORRUPT ".to_owned()];
        let status = StatusResponse { errors, ..Default::default() };
        assert!(matches!(&weaknesses(&status)[..], [Weakness { is_grave: true, .. }]));
        assert!(weaknesses(&StatusResponse::default()).is_empty());
    }
}
