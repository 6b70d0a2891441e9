//! Chooses the one server to which a client writes.
//!
//! A driver inspects the server of each new connection, and the pool repeats that while it is in
//! use, because a demotion and a pooler's failover close no connection. A client stays with its
//! host for as long as that is a primary.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use althing_engine_api::engine::Weakness;
use althing_engine_api::support::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use tokio::time::timeout;

use super::REQUEST_TIMEOUT;

/// Distinguishes a server from its replicas, and from other servers behind its address.
pub(crate) type ServerId = Arc<str>;

/// What an inspection has found.
#[derive(Debug)]
pub(crate) enum Role {
    Primary,
    /// A standby, or a server on which this setting forbids writes.
    ReadOnly {
        setting: &'static str,
    },
    /// A primary on which this setting forbids only the writes of this user or session.
    #[cfg_attr(not(feature = "postgres"), expect(dead_code, reason = "only it has the setting"))]
    ReadOnlySession {
        setting: &'static str,
    },
    /// The server takes writes, but another one writes to the same rows.
    SecondWriter(Weakness),
}

/// What a client uses its connections for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Locks and queues, for which even a read must come from the primary.
    Engine,
    /// An outbox or transactions. They can be inspected on a standby that the URL names.
    Application,
    /// The console and the health report, which say themselves if the server is read-only.
    Looking,
}

/// The server that a client uses, among the hosts of its URL.
#[derive(Debug)]
pub(crate) struct Primary {
    hosts: usize,
    purpose: Purpose,
    /// The URL option `accept`.
    accepted: String,
    /// The index of the host to try first.
    preferred: AtomicUsize,
    /// The server that was last admitted, and when.
    current: Mutex<Option<(ServerId, Instant)>>,
    /// Whether a server has taken writes. A read-only one then means a failover.
    has_had_primary: AtomicBool,
}

impl Role {
    /// Returns the role of a server that takes writes and also applies those of another.
    pub(crate) fn writable_replica() -> Self {
        Self::SecondWriter(Weakness {
            word: "replica",
            found: "it replicates from another server, so two clients can hold one lock, and a \
                    write can stop the replication"
                .to_owned(),
            remedy: "name the primary in the URL, or stop the replication on a promoted server"
                .to_owned(),
            is_grave: true,
        })
    }
}

impl Primary {
    pub(crate) fn new(url: &mut EngineUrl, hosts: usize, purpose: Purpose) -> Self {
        let accepted = url.take_accepted().to_owned();
        Self {
            hosts,
            purpose: if url.only_looks() { Purpose::Looking } else { purpose },
            accepted,
            preferred: 0.into(),
            current: Mutex::default(),
            has_had_primary: false.into(),
        }
    }

    /// Returns a copy with the same hosts that chooses its server independently.
    pub(crate) fn another(&self) -> Self {
        Self {
            hosts: self.hosts,
            purpose: self.purpose,
            accepted: self.accepted.clone(),
            preferred: self.preferred.load(Ordering::Relaxed).into(),
            current: Mutex::default(),
            has_had_primary: false.into(),
        }
    }

    /// Calls `connect` with the index of each host, until one succeeds. `server` names them all.
    pub(crate) async fn connect<T, F: Future<Output = Result<T, Error>>>(
        &self,
        server: &str,
        connect: impl Fn(usize) -> F,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let first = self.preferred.load(Ordering::Relaxed);
        let is_running = self.current.lock().is_some();
        let mut errors = Vec::new();
        let mut has_waited = false;
        for tried in 0..self.hosts {
            let index = (first + tried) % self.hosts;
            // The remaining hosts share the remaining time. The caller's timeout limits the last.
            let share = match self.hosts - tried {
                1 => Duration::MAX,
                left => deadline.saturating_duration_since(Instant::now()).div_f64(left as f64),
            };
            match timeout(share, connect(index)).await {
                Ok(Ok(connection)) => {
                    let has_moved = self.preferred.swap(index, Ordering::Relaxed) != index;
                    // A new client passes over a standby every day, but not over a silent host.
                    if has_moved && (is_running || has_waited) {
                        let cause = errors.first().map(Error::message);
                        logging::warn!(cause, "using host {} of {server}", index + 1);
                    }
                    return Ok(connection);
                }
                // The outcome is known, because none of the caller's requests was sent.
                Ok(Err(error)) if error.is_transient() => {
                    errors.push(error.with_kind(ErrorKind::Unreachable));
                }
                Ok(Err(error)) => errors.push(error),
                Err(_) => {
                    has_waited = true;
                    let message = format!("{server} does not respond");
                    errors.push(Error::new(ErrorKind::Unreachable, message));
                }
            }
        }
        // Reports the most useful error: a permanent one such as a wrong login comes first. A
        // refused replica comes last, because the real cause may be that its primary is down.
        let rank = |error: &Error| (error.kind() == ErrorKind::Unsafe, error.is_transient());
        Err(errors.into_iter().min_by_key(rank).expect("a URL has a host"))
    }

    /// Makes an inspected server the current one, unless its role forbids that.
    pub(crate) fn admit(&self, server: &str, id: &str, role: Role) -> Result<ServerId, Error> {
        self.has_had_primary.fetch_or(matches!(role, Role::Primary), Ordering::Relaxed);
        self.check(server, role)?;
        let id = ServerId::from(id);
        let former = self.current.lock().replace((id.clone(), Instant::now()));
        if former.is_some_and(|(former, _)| former != id) {
            logging::warn!("{server} has failed over or restarted");
        }
        Ok(id)
    }

    /// Fails if the client must not use a server in this role.
    pub(crate) fn check(&self, server: &str, role: Role) -> Result<(), Error> {
        let Some(refusal) = self.refusal(server, role) else { return Ok(()) };
        // For a running client, a changed role means a failover, so the error is transient.
        let is_running = self.current.lock().is_some();
        Err(if is_running { refusal.with_kind(ErrorKind::Unreachable) } else { refusal })
    }

    pub(crate) fn only_looks(&self) -> bool {
        self.purpose == Purpose::Looking
    }

    pub(crate) fn is_current(&self, id: &ServerId) -> bool {
        self.current.lock().as_ref().is_some_and(|(current, _)| current == id)
    }

    pub(crate) fn is_inspection_due(&self, interval: Duration) -> bool {
        self.current.lock().as_ref().is_none_or(|(_, at)| at.elapsed() >= interval)
    }

    fn refusal(&self, server: &str, role: Role) -> Option<Error> {
        let may_only_read = match self.purpose {
            Purpose::Engine => false,
            Purpose::Application => !self.has_had_primary.load(Ordering::Relaxed),
            Purpose::Looking => true,
        };
        match role {
            Role::Primary => None,
            Role::ReadOnlySession { .. } if self.purpose == Purpose::Looking => None,
            Role::ReadOnly { .. } | Role::ReadOnlySession { .. }
                if may_only_read && self.hosts == 1 =>
            {
                None
            }
            Role::ReadOnly { setting } | Role::ReadOnlySession { setting } => {
                let kind = if self.hosts == 1 { ErrorKind::Server } else { ErrorKind::Unreachable };
                let message =
                    format!("{server} is read-only: it is a standby, or `{setting}` is on");
                Some(Error::new(kind, message).with_hint("name the primary in the URL"))
            }
            Role::SecondWriter(weakness) => {
                let is_accepted = Weakness::is_accepted(weakness.word, &self.accepted);
                (!is_accepted).then(|| weakness.refusal(server))
            }
        }
    }
}
