//! Checks the server's role and the settings that weaken its guarantees.

use std::collections::BTreeMap;

use althing_engine_api::engine::{Durability, Guarantees, Obstruction, Reach, Wakes, Weakness};
use althing_engine_api::{Error, ErrorKind};
use futures_util::future::try_join_all;
use redis::InfoDict;

use super::failure::{CLUSTER_HINT, REPLICAS_HINT, SENTINEL_HINT};
use super::node::Node;
use super::server::Server;
use super::wait_queues::{LEASE_MAX, LEASE_MIN};

/// The server's `INFO` output and persistence settings.
struct ServerInfo {
    info: InfoDict,
    /// The value of `appendfsync`; `None` if the server hides it.
    sync: Option<String>,
    /// Whether `no-appendfsync-on-rewrite` is on.
    pauses_sync: bool,
}

/// Reads the settings of each primary, and derives the guarantees from the weakest.
///
/// # Errors
/// A primary is unreachable or cannot store locks at all.
pub(super) async fn check_server(server: &Server) -> Result<Guarantees, Error> {
    let primaries = server.primaries().await?;
    let infos = try_join_all(primaries.iter().map(|node| ServerInfo::read(node))).await?;
    let mut weaknesses = Vec::new();
    for (node, info) in primaries.iter().zip(&infos) {
        let engine = format!("{} at {}", info.product_and_version(), node.address());
        info.check_role(&engine, server)?;
        for mut weakness in info.weaknesses(server.replicas()) {
            if server.is_cluster() {
                weakness.found = format!("on {}, {}", node.address(), weakness.found);
            }
            weaknesses.push(weakness);
        }
    }
    if server.is_cluster() {
        weaknesses.sort_by_key(|weakness| (weakness.word, !weakness.is_grave));
        weaknesses.dedup_by_key(|weakness| weakness.word);
    }
    let first = infos.first().expect("a server has a primary");
    Ok(Guarantees {
        engine: format!("{} at {}", first.product_and_version(), server.description()),
        reach: Reach::Network,
        durability: infos.iter().map(ServerInfo::durability).fold(Durability::Restart, Ord::min),
        is_fair: true,
        wakes: Wakes::Told,
        lease: (LEASE_MIN, LEASE_MAX),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses,
    })
}

/// Returns why one of the primaries refuses writes.
pub(super) async fn find_obstruction(server: &Server) -> Result<Option<Obstruction>, Error> {
    for node in server.primaries().await? {
        let info = node.query(&redis::cmd("INFO")).await?;
        let info = ServerInfo { info, sync: None, pauses_sync: false };
        let address = node.address();
        if info.text("role") == "slave" && info.text("slave_read_only") != "0" {
            return Ok(Some(Obstruction::ReadOnly(format!("{address} is a read-only replica"))));
        }
        if let Some(reason) = info.obstruction() {
            return Ok(Some(Obstruction::Blocked(format!("{address} {reason}"))));
        }
    }
    Ok(None)
}

impl ServerInfo {
    async fn read(node: &Node) -> Result<Self, Error> {
        let info = node.query(&redis::cmd("INFO")).await?;
        let sync = node.query(redis::cmd("CONFIG").arg("GET").arg("*appendfsync*")).await;
        let mut settings: BTreeMap<String, String> = match sync {
            Err(error) if error.is_transient() => return Err(error),
            // Hosted servers often hide their settings.
            settings => settings.unwrap_or_default(),
        };
        let pauses_sync = settings.get("no-appendfsync-on-rewrite").is_some_and(|it| it == "yes");
        Ok(Self { info, sync: settings.remove("appendfsync"), pauses_sync })
    }

    fn text(&self, key: &str) -> String {
        self.info.get(key).unwrap_or_default()
    }

    fn number(&self, key: &str) -> u64 {
        self.info.get(key).unwrap_or_default()
    }

    fn product_and_version(&self) -> String {
        match &*self.text("valkey_version") {
            "" => format!("Redis {}", self.text("redis_version")),
            version => format!("Valkey {version}"),
        }
    }

    /// Rejects a server that is not what the URL says. The `accept` option cannot override this.
    fn check_role(&self, engine: &str, server: &Server) -> Result<(), Error> {
        // Valkey calls the field `server_mode`.
        let mode = self.text("redis_mode") + &self.text("server_mode");
        let (kind, what, hint) = match (&*mode, &*self.text("role")) {
            ("cluster", _) if !server.is_cluster() => {
                (ErrorKind::Unsupported, "is a cluster node", CLUSTER_HINT)
            }
            ("sentinel", _) => (ErrorKind::Unsupported, "is a sentinel", SENTINEL_HINT),
            (_, "slave") if server.follows_failovers() => {
                (ErrorKind::Unreachable, "has become a replica", "try again after the failover")
            }
            (_, "slave") if self.text("slave_read_only") != "0" => {
                (ErrorKind::Unsupported, "is a replica and rejects writes", "name the primary")
            }
            _ if self.number("connected_slaves") < server.replicas().into() => {
                (ErrorKind::Unreachable, "has fewer replicas than the URL asks for", REPLICAS_HINT)
            }
            _ => return Ok(()),
        };
        Err(Error::new(kind, format!("{engine} {what}")).with_hint(hint))
    }

    fn obstruction(&self) -> Option<&'static str> {
        let limit = self.number("maxmemory");
        let used =
            self.number("used_memory").saturating_sub(self.number("mem_not_counted_for_evict"));
        // A server that refuses writes falls a little below its limit.
        let is_full = limit > 0 && used > limit - limit / 50 && !self.can_evict();
        if is_full {
            Some("is full: it has reached `maxmemory`")
        } else if self.text("aof_last_write_status") == "err" {
            Some("cannot write its append-only file")
        } else if self.text("rdb_last_bgsave_status") == "err" {
            Some("cannot save its snapshot, which by default stops all writes")
        } else {
            (self.text("min_slaves_good_slaves") == "0")
                .then_some("has no replica, and `min-replicas-to-write` is set")
        }
    }

    fn can_evict(&self) -> bool {
        let has_expiring =
            |name: &String| name.starts_with("db") && !self.text(name).contains(",expires=0,");
        let policy = self.text("maxmemory_policy");
        policy.starts_with("allkeys")
            || policy.starts_with("volatile") && self.info.keys().any(has_expiring)
    }

    fn durability(&self) -> Durability {
        let is_kept = self.number("aof_enabled") == 1 && self.sync.as_deref() == Some("always");
        if is_kept && !self.pauses_sync { Durability::Restart } else { Durability::Process }
    }

    fn weaknesses(&self, awaited_replicas: u32) -> Vec<Weakness> {
        let mut found = Vec::new();
        let mut weak = |word, is_grave, what: String, remedy: &str| {
            found.push(Weakness { word, found: what, remedy: remedy.to_owned(), is_grave });
        };
        let policy = self.text("maxmemory_policy");
        if policy.starts_with("allkeys") {
            let has_limit = self.number("maxmemory") > 0;
            let when = if has_limit {
                "its memory is full"
            } else {
                "a `maxmemory` limit is set and reached"
            };
            let what = format!("with `maxmemory-policy {policy}` it evicts held locks once {when}");
            weak("eviction", has_limit, what, "set `maxmemory-policy noeviction`");
        }
        if self.text("role") == "slave" {
            let what = "it is a writable replica, and its primary can overwrite locks at any time";
            weak("replica", true, what.to_owned(), "name the primary in the URL");
        }
        if self.number("aof_enabled") == 0 {
            let what = "a restart loses all locks and messages, because `appendonly` is off";
            weak(
                "restart",
                false,
                what.to_owned(),
                "set `appendonly yes` and `appendfsync always`",
            );
        } else if self.sync.as_deref() != Some("always") {
            let setting = self.sync.as_deref().unwrap_or("unknown");
            let what =
                format!("a crash can lose the latest locks, because `appendfsync` is {setting}");
            weak("restart", false, what, "set `appendfsync always`");
        } else if self.pauses_sync {
            let what = "a crash during a background save can lose the latest locks".to_owned();
            weak("restart", false, what, "set `no-appendfsync-on-rewrite no`");
        }
        let replicas = self.number("connected_slaves");
        if replicas > 0 && awaited_replicas == 0 {
            let what =
                format!("a failover to one of its {replicas} replicas can lose the latest locks");
            weak(
                "failover",
                false,
                what,
                "check fencing tokens at the protected resource, or add `replicas=1` to the URL",
            );
        }
        found
    }
}
