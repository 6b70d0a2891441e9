//! The connection on which all subjects of the library work.

use std::ops::Deref;
use std::sync::Arc;

use althing_engine_api::engine::{Engine, Guarantees, Kind, Member, Resource};
use althing_engine_api::queue::MessageQueues;
use althing_engine_api::{EngineUrl, Error};
use tokio::sync::OnceCell;

use crate::kv::Kv;
use crate::locks::{Barrier, Election, Group, Lock, LockContext, RwLock, Semaphore};
use crate::weaknesses::check_weaknesses;

/// The connection within an `Althing`, which dereferences to it.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) locks: Arc<LockContext>,
    connection: Arc<Connection>,
}

#[derive(Debug)]
struct Connection {
    /// `None` for a custom engine.
    url: Option<EngineUrl>,
    /// The weaknesses that the URL accepts, separated by commas. `None` accepts all.
    accepted: Option<String>,
    /// Opened on first use, so that a program without queues needs no rights for their tables.
    queues: OnceCell<Arc<dyn MessageQueues>>,
}

// `Althing` has the documented forms of these methods.
#[doc(hidden)]
impl Client {
    /// Lets `open` connect to `url`, and checks the weaknesses of that engine.
    pub async fn connect(
        url: EngineUrl,
        open: impl AsyncFnOnce(&mut EngineUrl) -> Result<Arc<dyn Engine>, Error>,
    ) -> Result<Self, Error> {
        let mut options = url.clone();
        let accepted = options.take_accepted().to_owned();
        let engine = open(&mut options).await?;

        let guarantees = engine.guarantees();
        let accepted = (!options.only_looks()).then_some(accepted);
        check_weaknesses(&guarantees.engine, &guarantees.weaknesses, accepted.as_deref())?;
        Ok(Self::new(engine, Some(url), accepted))
    }

    pub fn with_engine(engine: Arc<dyn Engine>) -> Self {
        Self::new(engine, None, Some(String::new()))
    }

    fn new(engine: Arc<dyn Engine>, url: Option<EngineUrl>, accepted: Option<String>) -> Self {
        let connection = Connection { url, accepted, queues: OnceCell::new() };
        Self { locks: Arc::new(LockContext::new(engine)), connection: Arc::new(connection) }
    }

    pub fn url(&self) -> Option<&EngineUrl> {
        self.connection.url.as_ref()
    }

    /// Returns whether one is a clone of the other.
    pub fn is_same_connection(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.connection, &other.connection)
    }

    pub fn engine(&self) -> &Arc<dyn Engine> {
        self.locks.engine()
    }

    pub fn guarantees(&self) -> &Guarantees {
        self.engine().guarantees()
    }

    pub fn lock(&self, name: &str) -> Lock {
        Lock::new(&self.locks, name)
    }

    pub fn rw_lock(&self, name: &str) -> RwLock {
        RwLock::new(&self.locks, name)
    }

    pub fn semaphore(&self, name: &str, permits: u32) -> Semaphore {
        Semaphore::new(&self.locks, name, permits)
    }

    pub fn election(&self, name: &str) -> Election {
        Election::new(&self.locks, name)
    }

    pub fn group(&self, name: &str) -> Group {
        Group::new(&self.locks, name)
    }

    pub fn barrier(&self, name: &str, parties: u32) -> Barrier {
        Barrier::new(&self.locks, name, parties)
    }

    pub fn kv(&self) -> Kv {
        Kv::new(&self.locks)
    }

    pub async fn list_members(&self, kind: Kind, name: &str) -> Result<Vec<Member>, Error> {
        self.locks.members(&Resource::new(kind, name)?).await
    }

    /// Returns the engine's message queues, after checking their weaknesses.
    pub async fn queues(&self) -> Result<&Arc<dyn MessageQueues>, Error> {
        let open = async || {
            let queues = self.engine().queues().await?;
            let accepted = self.connection.accepted.as_deref();
            check_weaknesses(&self.guarantees().engine, &queues.guarantees().weaknesses, accepted)?;
            Ok(queues)
        };
        self.connection.queues.get_or_try_init(open).await
    }

    pub async fn close(self) {
        let Self { locks, connection } = self;
        locks.sessions().close().await;
        let stopped = locks.engine().stopped();

        // An embedded node stops when nothing holds its engine any more.
        drop(connection);
        let was_last = Arc::into_inner(locks).is_some();
        if was_last {
            stopped.await;
        }
    }
}

/// An `Althing`, or a pointer to one, such as an `Arc`.
// A parameter of the type `&Client` would refuse `&Althing::connect(url).await?`.
pub trait AsClient {
    /// Returns its connection.
    fn as_client(&self) -> &Client;
}

impl AsClient for Client {
    fn as_client(&self) -> &Client {
        self
    }
}

impl<Pointer: Deref<Target: AsClient>> AsClient for Pointer {
    fn as_client(&self) -> &Client {
        (**self).as_client()
    }
}
