//! Checks the server's role and the settings that weaken its guarantees.

use std::collections::BTreeMap;

use althing_engine_api::engine::{Durability, Guarantees, Reach, Wakes, Weakness};
use althing_engine_api::{Error, ErrorKind};
use redis::InfoDict;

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

/// Reads the server's settings and derives its guarantees.
///
/// # Errors
/// The server is unreachable or cannot store locks at all.
pub(super) async fn check_server(server: &Server) -> Result<Guarantees, Error> {
    let info =
        |mut connection| async move { redis::cmd("INFO").query_async(&mut connection).await };
    let info: InfoDict = server.send(info).await?;
    let sync = |mut connection| async move {
        let mut request = redis::cmd("CONFIG");
        request.arg("GET").arg("*appendfsync*").query_async(&mut connection).await
    };
    let sync: Result<BTreeMap<String, String>, Error> = server.send(sync).await;
    let mut settings = match sync {
        Err(error) if error.is_transient() => return Err(error),
        // Hosted servers often hide their settings.
        settings => settings.unwrap_or_default(),
    };
    let pauses_sync = settings.get("no-appendfsync-on-rewrite").is_some_and(|it| it == "yes");
    let server_info = ServerInfo { info, sync: settings.remove("appendfsync"), pauses_sync };
    let engine = format!("{} at {}", server_info.product_and_version(), server.address());
    server_info.check_role(&engine)?;
    Ok(Guarantees {
        engine,
        reach: Reach::Network,
        durability: server_info.durability(),
        is_fair: true,
        wakes: Wakes::Told,
        lease: (LEASE_MIN, LEASE_MAX),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: server_info.weaknesses(),
    })
}

impl ServerInfo {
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

    /// Rejects cluster nodes, sentinels and read-only replicas. The `accept` option cannot override
    /// this.
    fn check_role(&self, engine: &str) -> Result<(), Error> {
        // Valkey calls the field `server_mode`.
        let mode = self.text("redis_mode") + &self.text("server_mode");
        let (what, hint) = match (&*mode, &*self.text("role")) {
            ("cluster", _) => (
                "is a Redis cluster node, which can lose the latest locks in a failover",
                "use a standalone server for locks",
            ),
            ("sentinel", _) => {
                ("is a sentinel and stores no keys", "name the server that it monitors")
            }
            (_, "slave") if self.text("slave_read_only") != "0" => {
                ("is a replica and rejects writes", "name the primary")
            }
            _ => return Ok(()),
        };
        Err(Error::new(ErrorKind::Unsupported, format!("{engine} {what}")).with_hint(hint))
    }

    fn durability(&self) -> Durability {
        let is_kept = self.number("aof_enabled") == 1 && self.sync.as_deref() == Some("always");
        if is_kept && !self.pauses_sync { Durability::Restart } else { Durability::Process }
    }

    fn weaknesses(&self) -> Vec<Weakness> {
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
            let what = "a restart loses all locks, because `appendonly` is off";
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
        if replicas > 0 {
            let what =
                format!("a failover to one of its {replicas} replicas can lose the latest locks");
            weak(
                "failover",
                false,
                what,
                "check fencing tokens at the protected resource, or use a server without replicas",
            );
        }
        found
    }
}
