//! The `mem:` engine, which coordinates the tasks of one process. It suits tests and first steps.
//!
//! `mem:` and each `mem:NAME` is a separate store. Connections to the same URL share the store,
//! which is dropped with the last of them. So each test takes its own from [`private_memory`].
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`.

#[cfg(feature = "simulation")]
mod backup;
mod group;
mod messages;
mod state;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use althing_engine_api::EngineUrl;
use althing_engine_api::Error;
use althing_engine_api::clock;
use althing_engine_api::engine::{
    Claim, Durability, Engine, Entries, Entry, Guarantees, Lease, ListedKey, Member, Page,
    QueuePosition, Reach, Resource, Token, WaitQueues, Wakes, Write, Written,
};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::sync::{Mutex, MutexGuard};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::{BoxFuture, select_all};
use tokio::sync::watch;
use tokio::task::coop;

#[cfg(feature = "simulation")]
pub use backup::Backup;
use state::State;

/// The open stores of this process, by process ID and name. A forked child starts with none.
static OPEN_STORES: Mutex<BTreeMap<(u32, String), Weak<Memory>>> = Mutex::new(BTreeMap::new());

/// One named in-memory store.
#[derive(Debug)]
struct Memory {
    state: Mutex<State>,
    guarantees: Guarantees,
    queues: Arc<messages::Queues>,
}

/// Returns the store that the URL names, creating it if necessary.
pub fn open(url: &EngineUrl) -> Arc<dyn Engine> {
    open_named(url.path())
}

/// Returns a new store in memory that no URL names.
pub fn private_memory() -> Arc<dyn Engine> {
    create("")
}

fn open_named(name: &str) -> Arc<Memory> {
    let key = (std::process::id(), name.to_owned());
    let mut open = OPEN_STORES.lock();
    open.retain(|_, state| state.strong_count() > 0);
    if let Some(memory) = open.get(&key).and_then(Weak::upgrade) {
        return memory;
    }
    let memory = create(name);
    open.insert(key, Arc::downgrade(&memory));
    memory
}

fn create(name: &str) -> Arc<Memory> {
    clock::follow_paused_time();
    Arc::new(Memory {
        state: Mutex::default(),
        guarantees: guarantees(name),
        queues: Arc::default(),
    })
}

fn guarantees(name: &str) -> Guarantees {
    Guarantees {
        engine: format!(
            "the memory of this process{}{name}",
            if name.is_empty() { "" } else { ", " }
        ),
        reach: Reach::Process,
        durability: Durability::Process,
        is_fair: true,
        wakes: Wakes::Told,
        lease: (Duration::from_millis(1), Duration::MAX),
        has_expiring_entries: true,
        ends_with_connection: false,
        refused: Vec::new(),
        weaknesses: Vec::new(),
    }
}

impl Memory {
    /// Locks the state after removing expired leases and entries.
    ///
    /// This engine never blocks, so a busy task could starve its thread. Consuming tokio's
    /// cooperative budget makes the task yield periodically.
    async fn lock_state(&self) -> MutexGuard<'_, State> {
        coop::consume_budget().await;
        let mut state = self.state.lock();
        state.advance_time(clock::now());
        state
    }

    /// Waits for a change, or until the next lease or entry can expire.
    async fn wait_for_change_or_expiry(&self, changes: &mut watch::Receiver<()>) {
        let next_expiry = self.lock_state().await.next_expiry();
        tokio::select! {
            // An error means that the watched member was removed, which is a change too.
            _ = changes.changed() => {}
            () = clock::wait_until(next_expiry) => drop(self.lock_state().await),
        }
    }
}

impl Engine for Memory {
    fn guarantees(&self) -> &Guarantees {
        &self.guarantees
    }

    fn queues(&self) -> BoxFuture<'_, Result<Arc<dyn MessageQueues>, Error>> {
        Box::pin(async { Ok(self.queues.clone() as _) })
    }
}

#[async_trait]
#[prove_send_once]
impl WaitQueues for Memory {
    async fn grant(&self, ttl: Duration) -> Result<Lease, Error> {
        Ok(self.lock_state().await.grant(ttl))
    }

    async fn renew(&self, lease: &Lease) -> Result<bool, Error> {
        Ok(self.lock_state().await.renew(lease))
    }

    async fn claims_of_lease(&self, lease: &Lease) -> Result<Option<Vec<Claim>>, Error> {
        Ok(Some(self.lock_state().await.claims_of_lease(lease)))
    }

    async fn revoke(&self, lease: &Lease) -> Result<(), Error> {
        self.lock_state().await.revoke(lease);
        Ok(())
    }

    async fn enter(&self, claim: &Claim) -> Result<Option<QueuePosition>, Error> {
        self.lock_state().await.enqueue_claim(claim)
    }

    fn position<'a>(
        &'a self,
        claim: &'a Claim,
    ) -> BoxFuture<'a, Result<Option<QueuePosition>, Error>> {
        Box::pin(async move { Ok(self.lock_state().await.current_position(claim)) })
    }

    fn wait_removed<'a>(
        &'a self,
        resource: &'a Resource,
        members: &'a [Token],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let removals = self.lock_state().await.subscribe_to_removals(resource, members);
            if removals.len() < members.len() || members.is_empty() {
                return Ok(());
            }
            let removals = removals.into_iter().map(|mut removal| {
                Box::pin(async move {
                    while removal.has_changed().is_ok() {
                        self.wait_for_change_or_expiry(&mut removal).await;
                    }
                })
            });
            select_all(removals).await;
            Ok(())
        })
    }

    async fn leave(&self, claim: &Claim) -> Result<bool, Error> {
        Ok(self.lock_state().await.leave(claim))
    }

    fn set_payload<'a>(
        &'a self,
        claim: &'a Claim,
        payload: &'a [u8],
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move { Ok(self.lock_state().await.set_payload(claim, payload)) })
    }

    fn members<'a>(&'a self, resource: &'a Resource) -> BoxFuture<'a, Result<Vec<Member>, Error>> {
        Box::pin(async move { Ok(self.lock_state().await.list_members(resource)) })
    }

    async fn changed(&self, resource: &Resource, known: &[Member]) -> Result<(), Error> {
        let mut changes = self.lock_state().await.subscribe_to_resource(resource);
        while Member::are_as_known(&self.lock_state().await.list_members(resource), known) {
            self.wait_for_change_or_expiry(&mut changes).await;
        }
        Ok(())
    }

    fn resources(&self) -> BoxFuture<'_, Result<Vec<Resource>, Error>> {
        Box::pin(async move { Ok(self.lock_state().await.list_resources()) })
    }
}

#[async_trait]
#[prove_send_once]
impl Entries for Memory {
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.lock_state().await.read(key))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        Ok(self.lock_state().await.list(prefix))
    }

    async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        Ok(self.lock_state().await.list_keys(page))
    }

    async fn write(&self, write: &Write) -> Result<Written, Error> {
        Ok(self.lock_state().await.write(write))
    }

    fn wait_changed<'a>(
        &'a self,
        prefix: &'a str,
        known: &'a [Entry],
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let mut changes = self.lock_state().await.subscribe_to_entries();
            while self.lock_state().await.list(prefix) == known {
                self.wait_for_change_or_expiry(&mut changes).await;
            }
            Ok(())
        })
    }
}
