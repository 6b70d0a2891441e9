//! The engine `redis://`: lines and entries on one server of Redis or Valkey.
//!
//! Every operation is one script, which the server runs at one moment (`state.lua`, which also says
//! what is kept where). So the number of a place is drawn in the same moment in which the place is
//! taken, and an uncontended lock costs one question to take and one to give back.
//!
//! **Tokens** are `max(the last one + 1, the server's clock in microseconds)`. They grow even over
//! a restart that has forgotten everything, unless the clock went back as well.
//!
//! **Leases** end by the server's clock. One list has all that ends by itself, and each script
//! first removes what has ended by then: a dead holder, or a dead waiter at any position, is gone
//! before anybody is told where he stands, and a lease that was found to be over cannot be renewed
//! any more. Where the clock goes back, the scripts go on from where it was. Where it jumps ahead,
//! leases end early: two may believe for a moment that they hold one lock, and the token tells them
//! apart.
//!
//! **Waiting** is a subscription to a channel of exactly the place that is waited for. Whoever
//! waits also looks again when the lease of that place would end, since a dead holder tells nobody,
//! and now and then without a reason.
//!
//! What a server forgets, others can take: what it keeps over a restart, and what happens if a
//! replica takes its place, is found out when it is opened, and stands in the [`Guarantees`].
//!
//! **One server**, not a majority of several that know nothing of each other: these would agree
//! neither on the order of a line nor on who has the last permit of a semaphore, and could not
//! decide on the condition of a write; and one that comes back empty takes away what the others
//! have promised with it. Servers that agree are those of `etcd:`.

mod bells;
mod entries;
mod failure;
mod inspection;
mod lines;
mod server;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::Error;
use crate::engine::{Engine, Guarantees};
use crate::url::EngineUrl;
use bells::Listener;
use server::Server;

/// One server, and what it promises.
#[derive(Debug)]
struct Redis {
    server: Server,
    guarantees: Guarantees,
}

/// The server that a URL names: `redis://user:password@host:port/database`, or `rediss://` for TLS.
///
/// Its options are `prefix`, which tells apart the applications that share a server, and `ca`, a
/// file with the certificate that a server's must come from. `socket` names a Unix socket in place
/// of the host.
pub(crate) async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    let server = Server::new(url)?;
    url.finish()?;
    let guarantees = inspection::inspect(&server).await?;
    // What we may not do is better known now than when a lock is waited for.
    server.subscribe(&server.listen(["greeting".to_owned()], "")).await?;
    server.run::<u64>("greet", None::<&str>).await?;
    Ok(Arc::new(Redis { server, guarantees }))
}

impl Engine for Redis {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn breaks(&self) -> u64 {
        self.server.breaks()
    }
}

impl Redis {
    /// Waits until the listener hears something, which is `true`; or until something that lasts so
    /// many microseconds may have ended, where that is known.
    async fn wait(&self, listener: &Listener, lasts_us: Option<u64>) -> bool {
        /// Not all who wait for the same place ask at once whether it is gone.
        const SPREAD_US: u64 = 20_000;
        let end =
            lasts_us.map(|lasts| Duration::from_micros(lasts + rand::random_range(0..SPREAD_US)));
        let look = Duration::from_secs(rand::random_range(15..30));
        timeout(end.map_or(look, |end| end.min(look)), listener.rung()).await.is_ok()
    }
}
