//! The entry point: a connection to an engine.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::Deref;
use std::sync::Arc;

use althing_macros::compile_once;

use crate::EngineUrl;
use crate::engine::{Engine, Guarantees, Kind, Member, Resource};
use crate::queue::{Feature, GroupName};
use crate::{Barrier, Client, Election, Error, Group, Kv, Lock, Queue, RwLock, Semaphore};

/// A connection to an engine, from which all primitives are created. Clones share the connection.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), althing::Error> {
/// let althing = althing::Althing::connect("mem:").await?; // Or redis://localhost, ...
/// let guard = althing.lock("nightly-report").acquire().await?;
/// println!("writing with token {}", guard.token());
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Althing {
    client: Client,
    #[cfg(feature = "schedules")]
    triggers: Arc<althing_work::schedule::Triggers>,
}

impl Althing {
    /// Connects to the engine that `url` selects and checks the server for unsafe settings.
    ///
    /// Minor weaknesses are logged as warnings and listed in [`Guarantees::weaknesses`].
    ///
    /// # Errors
    /// The URL is invalid, the server is unreachable or denies access, or the server has a serious
    /// weakness that the URL option `accept` does not name.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub async fn connect(url: &str) -> Result<Self, Error> {
        Self::connect_with(url.parse()?).await
    }

    /// Connects like [`Althing::connect`], with a URL that is already parsed or built.
    ///
    /// # Errors
    /// See [`Althing::connect`].
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    #[compile_once]
    pub async fn connect_with(url: EngineUrl) -> Result<Self, Error> {
        Client::connect(url, open_engine).await.map(Self::from_client)
    }

    /// Returns a `mem:` store that no other connection shares, for a test. Its leases, delays and
    /// schedules follow Tokio's clock if that is paused.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn in_memory() -> Self {
        Self::with_engine(althing_engines::private_memory())
    }

    /// Creates a connection to a custom engine.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn with_engine(engine: Arc<dyn Engine>) -> Self {
        Self::from_client(Client::with_engine(engine))
    }

    fn from_client(client: Client) -> Self {
        Self {
            client,
            #[cfg(feature = "schedules")]
            triggers: Arc::default(),
        }
    }

    /// Returns the underlying engine, for low-level calls.
    pub fn engine(&self) -> &Arc<dyn Engine> {
        self.client.engine()
    }

    /// Returns the engine's guarantees, as determined when connecting.
    pub fn guarantees(&self) -> &Guarantees {
        self.client.engine().guarantees()
    }

    /// Returns the mutual-exclusion lock with this name. The name is validated on first use.
    pub fn lock(&self, name: &str) -> Lock {
        self.client.lock(name)
    }

    /// Returns the read-write lock with this name.
    pub fn rw_lock(&self, name: &str) -> RwLock {
        self.client.rw_lock(name)
    }

    /// Returns a semaphore that admits up to `permits` holders. All clients must pass the same
    /// number.
    pub fn semaphore(&self, name: &str, permits: NonZeroU32) -> Semaphore {
        self.semaphore_with_permits(name, permits.get())
    }

    /// Like [`Althing::semaphore`], with a plain number. With zero permits, acquiring fails with
    /// [`ErrorKind::Input`](crate::ErrorKind::Input).
    pub fn semaphore_with_permits(&self, name: &str, permits: u32) -> Semaphore {
        self.client.semaphore(name, permits)
    }

    /// Returns the leader election with this name.
    pub fn election(&self, name: &str) -> Election {
        self.client.election(name)
    }

    /// Returns the membership group with this name.
    pub fn group(&self, name: &str) -> Group {
        self.client.group(name)
    }

    /// Returns a barrier that opens each time `parties` clients have arrived.
    pub fn barrier(&self, name: &str, parties: NonZeroU32) -> Barrier {
        self.barrier_with_parties(name, parties.get())
    }

    /// Like [`Althing::barrier`], with a plain number. With zero parties, waiting fails with
    /// [`ErrorKind::Input`](crate::ErrorKind::Input).
    pub fn barrier_with_parties(&self, name: &str, parties: u32) -> Barrier {
        self.client.barrier(name, parties)
    }

    /// Returns the engine's key-value store.
    pub fn kv(&self) -> Kv {
        self.client.kv()
    }

    /// Returns the message queue with this name. The name is validated on first use.
    pub fn queue(&self, name: &str) -> Queue {
        Queue::new(&self.client, name)
    }

    /// Returns the typed tasks of the queue with this name.
    pub fn tasks(&self, queue: &str) -> crate::tasks::Tasks {
        crate::tasks::Tasks::new(self, queue)
    }

    /// Lists the groups of all message queues, sorted by queue and group.
    ///
    /// # Errors
    /// The engine has no queues, cannot list them, or fails the request.
    #[compile_once]
    pub async fn list_queues(&self) -> Result<Vec<GroupName>, Error> {
        let queues = self.client.queues().await?;
        queues.guarantees().require(Feature::ListGroups)?;
        queues.groups().await
    }

    /// Like [`Self::list_queues`], for one queue.
    ///
    /// # Errors
    /// See [`Self::list_queues`].
    #[compile_once]
    pub async fn list_queue_groups(&self, queue: &str) -> Result<Vec<GroupName>, Error> {
        let queues = self.client.queues().await?;
        queues.guarantees().require(Feature::ListGroups)?;
        queues.groups_of(queue).await
    }

    /// Returns the job with this name, whose inputs have the type `I` and outputs the type `O`.
    #[cfg(feature = "jobs")]
    pub fn jobs<I, O>(&self, name: &str) -> crate::jobs::Job<I, O> {
        crate::jobs::Job::new(self, name)
    }

    /// Lists the names of all jobs. Each has a revision, which changes if it may have new work.
    ///
    /// # Errors
    /// The engine fails the request.
    #[cfg(feature = "jobs")]
    #[compile_once]
    pub async fn list_jobs(&self) -> Result<Vec<(String, u64)>, Error> {
        althing_work::jobs::list(self).await
    }

    /// Like [`Self::list_jobs`], for one page of names. It does not wait for an unreachable engine.
    ///
    /// # Errors
    /// See [`Kv::list_keys`].
    #[cfg(feature = "jobs")]
    #[compile_once]
    pub async fn list_jobs_page(&self, page: &crate::Page) -> Result<Vec<(String, u64)>, Error> {
        althing_work::jobs::list_page(self, page).await
    }

    /// Returns the schedule with this name, which has the ticks of `cron`.
    #[cfg(feature = "schedules")]
    pub fn schedule(&self, name: &str, cron: crate::schedule::Cron) -> crate::schedule::Schedule {
        crate::schedule::Schedule::new(self, &self.triggers, name, cron)
    }

    /// Lists the schedules that have been started, by name.
    ///
    /// # Errors
    /// The engine fails the request.
    #[cfg(feature = "schedules")]
    #[compile_once]
    pub async fn list_schedules(&self) -> Result<Vec<crate::schedule::Status>, Error> {
        althing_work::schedule::list(self).await
    }

    /// Like [`Self::list_schedules`], for one page of names.
    ///
    /// # Errors
    /// See [`Kv::list_keys`].
    #[cfg(feature = "schedules")]
    #[compile_once]
    pub async fn list_schedules_page(
        &self,
        page: &crate::Page,
    ) -> Result<Vec<crate::schedule::Status>, Error> {
        althing_work::schedule::list_page(self, page).await
    }

    /// Makes all processes skip the ticks of a schedule, or of a whole crontab, until it is
    /// resumed. A running tick goes on.
    ///
    /// # Errors
    /// There is no such schedule, a process of a release without pauses runs it, or the engine
    /// fails the request.
    #[cfg(feature = "schedules")]
    #[compile_once]
    pub async fn pause_schedule(&self, name: &str) -> Result<(), Error> {
        althing_work::schedule::pause(self, name).await
    }

    /// Ends the pause of a schedule, if it has one. The ticks up to now do not count as missed.
    ///
    /// # Errors
    /// There is no such schedule, or the engine fails the request.
    #[cfg(feature = "schedules")]
    #[compile_once]
    pub async fn resume_schedule(&self, name: &str) -> Result<(), Error> {
        althing_work::schedule::resume(self, name).await
    }

    /// Asks for an extra tick now, also during a pause, and returns without waiting for it. It
    /// starts after a running tick. Requests that wait together give one tick.
    ///
    /// # Errors
    /// No process runs the schedule. See also [`Self::pause_schedule`].
    #[cfg(feature = "schedules")]
    #[compile_once]
    pub async fn trigger_schedule(&self, name: &str) -> Result<(), Error> {
        althing_work::schedule::trigger(self, name).await
    }

    /// Forgets the last tick and the pause of a schedule. A process that still runs it starts anew.
    ///
    /// # Errors
    /// There is no such schedule, or the engine fails the request.
    #[cfg(feature = "schedules")]
    #[compile_once]
    pub async fn delete_schedule(&self, name: &str) -> Result<(), Error> {
        althing_work::schedule::delete(self, name).await
    }

    /// Returns the shared file or folder with this name.
    #[cfg(feature = "share")]
    pub fn share(&self, name: &str) -> crate::share::Share {
        crate::share::Share::new(self, name)
    }

    /// Lists one page of the shares with their peers, by name.
    ///
    /// # Errors
    /// See [`Kv::list_keys`].
    #[cfg(feature = "share")]
    #[compile_once]
    pub async fn list_shares(
        &self,
        page: &crate::Page,
    ) -> Result<Vec<crate::share::Status>, Error> {
        althing_share::share::list(self, page).await
    }

    /// Lists the locks, elections and other resources that have a holder or waiter, sorted by kind
    /// and name.
    ///
    /// # Errors
    /// The engine fails the request, or cannot list its locks (PostgreSQL with `mode=advisory`).
    pub async fn list_resources(&self) -> Result<Vec<Resource>, Error> {
        self.client.engine().resources().await
    }

    /// Like [`Self::list_resources`], with the number of holders and waiters of each. It finds the
    /// contended resources without a request for each.
    ///
    /// # Errors
    /// See [`Self::list_resources`].
    pub async fn count_members(&self) -> Result<BTreeMap<Resource, usize>, Error> {
        self.client.engine().count_members().await
    }

    /// Lists the holders and waiters of one resource, in queue order.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    #[compile_once]
    pub async fn list_members(&self, kind: Kind, name: &str) -> Result<Vec<Member>, Error> {
        self.client.list_members(kind, name).await
    }

    /// Releases everything held through this connection and waits up to 5 seconds for the engine to
    /// confirm.
    ///
    /// Call this before the process exits; otherwise other clients may wait until the leases
    /// expire. It also waits for an embedded node to stop, unless a clone, primitive or guard of
    /// this connection still exists.
    #[compile_once]
    pub async fn close(self) {
        self.client.close().await;
    }
}

impl Deref for Althing {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

async fn open_engine(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    #[cfg(feature = "embedded")]
    if url.scheme() == "althing" {
        return althing_embedded::open(url, althing_engines::etcd::open_embedded).await;
    }
    althing_engines::open(url).await
}
