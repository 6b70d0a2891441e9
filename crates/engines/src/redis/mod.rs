//! The `redis://` engine, for Redis and Valkey: one server, Sentinel or Cluster.
//!
//! Every operation is one atomic call of the script `state.lua`, which also documents the key
//! layout. A claim gets its token in the same step in which it joins the queue. An uncontended lock
//! costs one request to acquire and one to release.
//!
//! **Tokens** are `max(previous token + 1, server time in microseconds)`. They increase even across
//! a restart that loses all data, unless the clock also goes back.
//!
//! **Leases** expire by the server's clock. One list holds all expiry times, and every call first
//! removes expired leases and entries. Crashed holders and waiters therefore disappear before any
//! position is reported, and an expired lease cannot be renewed. If the clock goes back, the script
//! continues from its last time. If the clock jumps forward, leases expire early: two clients may
//! briefly believe that they hold one lock, and only the token distinguishes them.
//!
//! **Waiters** subscribe to a channel of the member that blocks them. They also check when that
//! member's lease would expire, because a crash publishes nothing, and periodically as a fallback.
//!
//! A lock that the server loses can be acquired again. Connecting determines what survives a
//! restart or a failover, and reports it in the [`Guarantees`].
//!
//! **Sentinel and Cluster** only decide which node gets a script. A request is sent again only if
//! no node has executed it.
//!
//! **Redlock**, a majority of independent servers, is not supported. Such servers cannot agree on
//! queue order, on the last permit of a semaphore or on a conditional write, and one that restarts
//! empty breaks the majority.

mod access;
mod checks;
mod cluster;
mod directory;
mod entries;
mod failure;
mod greeting;
mod link;
mod messages;
mod node;
mod pubsub;
mod replicas;
mod role;
mod sentinel;
mod server;
mod tls;
mod wait_queues;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::Error;
use althing_engine_api::engine::{Engine, Guarantees, Obstruction};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::support::format::Format;
use futures_util::future::BoxFuture;
use tokio::time::timeout;

use pubsub::Listener;
use server::Server;

const FORMAT: Format = Format { subject: "the data in", number: 1 };

/// The engine on Redis.
#[derive(Debug)]
struct Redis {
    server: Arc<Server>,
    guarantees: Guarantees,
}

/// Connects to `redis://user:password@host:port/database`, `redis+sentinel://a,b/service/database`
/// or `redis+cluster://a,b`. `rediss` in place of `redis` selects TLS.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let server = Arc::new(Server::new(url).await?);
    url.finish()?;
    let guarantees = checks::check_server(&server).await?;
    if let Some(replica) = guarantees.weaknesses.iter().find(|found| found.word == "replica")
        && !server.accepts_replica()
    {
        return Err(replica.refusal(&guarantees.engine));
    }
    // Detect missing permissions now instead of during the first wait.
    server.subscribe(&server.register_listener(["greeting".to_owned()], "")).await?;
    FORMAT.check(&guarantees.engine, server.run_script("greet", None::<&str>).await?)?;
    Ok(Arc::new(Redis { server, guarantees }))
}

impl Engine for Redis {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn obstruction(&self) -> BoxFuture<'_, Result<Option<Obstruction>, Error>> {
        Box::pin(checks::find_obstruction(&self.server))
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        Box::pin(async { Ok(Arc::new(messages::Queues::new(self.server.clone())) as _) })
    }

    fn breaks(&self) -> u64 {
        self.server.breaks()
    }
}

impl Redis {
    /// Waits for a wakeup and returns `true`. Returns `false` after `remaining_us` microseconds,
    /// when a lease or entry may have expired, or after 15 to 30 seconds.
    async fn wait_for_wakeup(&self, listener: &Listener, remaining_us: Option<u64>) -> bool {
        /// Maximum jitter in microseconds, so that waiters do not all poll at the same moment.
        const JITTER_US: u64 = 20_000;
        let end = remaining_us
            .map(|lasts| Duration::from_micros(lasts + rand::random_range(0..JITTER_US)));
        let look = Duration::from_secs(rand::random_range(15..30));
        timeout(end.map_or(look, |end| end.min(look)), listener.notified()).await.is_ok()
    }
}
