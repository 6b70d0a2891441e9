use std::fmt;
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};
use std::time::Duration;

use althing_core::NodeId;
use futures_util::future::try_join;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::branch::{Branch, Part};
use super::connection::Connection;
use super::course::{Course, Ended};
use super::database::Database;
use super::id::TransactionId;
#[cfg(feature = "etcd")]
use super::keyspace::{self, Keys, Keyspace};
use super::manager::Active;
use super::tell;
use crate::{Error, ErrorKind};

/// Who decides whether a transaction is committed. Both are two-phase commit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// The database in which the last part was begun, or the one that cannot prepare, when all
    /// others have prepared. It is the fastest way. Should that database go down in just the moment
    /// of its decision, the others keep their locks until it is back.
    #[default]
    LastAgent,
    /// The decision log, when all have prepared: no database waits for another one that is down.
    /// With one part only there is nothing to agree on, and the database decides; so does one that
    /// cannot prepare, and a cluster whose keys were read.
    TwoPhase,
}

/// The work of several databases that is to be done whole or not at all.
///
/// Dropped, it is rolled back by the databases, as their connections are closed.
/// [`Transaction::rollback`] keeps the connections.
///
/// A `mysql_async` statement that is cancelled, for example by a timeout, aborts the transaction.
/// Roll back immediately: that driver returns wrong results for later statements of the part.
pub struct Transaction {
    id: TransactionId,
    protocol: Protocol,
    active: Active,
    parts: Vec<Box<dyn Part>>,
}

/// Names a part of a [`Transaction`], and with it the connection on which it is done:
/// `transaction[part]`.
pub struct On<C> {
    position: usize,
    connection: PhantomData<fn() -> C>,
}

impl<C> Clone for On<C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<C> Copy for On<C> {}

impl<C> fmt::Debug for On<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "On({})", self.position)
    }
}

impl Transaction {
    /// So long a caller waits for an outcome before it is called unknown.
    const PATIENCE: Duration = Duration::from_secs(30);

    pub(super) fn new(protocol: Protocol, active: Active) -> Self {
        Self { id: active.id(), protocol, active, parts: Vec::new() }
    }

    /// Its name.
    pub const fn id(&self) -> TransactionId {
        self.id
    }

    /// Begins a part in this database.
    ///
    /// # Errors
    /// The database cannot be reached, or is not one of those that the [`Transactions`] were opened
    /// with.
    ///
    /// [`Transactions`]: super::Transactions
    pub async fn on<C: Connection>(&mut self, database: &Database<C>) -> Result<On<C>, Error> {
        self.begin(database, false).await
    }

    /// The same for a part that only reads, which the database sees to. It costs no sync and is
    /// over when the others are prepared.
    ///
    /// # Errors
    /// As [`Transaction::on`].
    pub async fn reading<C: Connection>(&mut self, database: &Database<C>) -> Result<On<C>, Error> {
        self.begin(database, true).await
    }

    /// Begins a part in each of two databases, at the same time.
    ///
    /// # Errors
    /// As [`Transaction::on`]. Neither is begun then.
    pub async fn on_both<C: Connection, D: Connection>(
        &mut self,
        one: &Database<C>,
        other: &Database<D>,
    ) -> Result<(On<C>, On<D>), Error> {
        let next = self.next_parts(2)?;
        let parts = try_join(self.part(one, next, false), self.part(other, next + 1, false));
        let (one, other) = parts.await?;
        Ok((self.take(one), self.take(other)))
    }

    async fn begin<C: Connection>(
        &mut self,
        database: &Database<C>,
        only_reads: bool,
    ) -> Result<On<C>, Error> {
        let part = self.part(database, self.next_parts(1)?, only_reads).await?;
        Ok(self.take(part))
    }

    async fn part<C: Connection>(
        &self,
        database: &Database<C>,
        number: u64,
        only_reads: bool,
    ) -> Result<Branch<C>, Error> {
        self.active.shared().know(database.name())?;
        Branch::begin(database, self.id, number, only_reads).await
    }

    /// Begins a part in the keys of a cluster. Nothing is sent to it yet.
    ///
    /// # Errors
    /// It is not one of those that the [`Transactions`](super::Transactions) were opened with.
    #[cfg(feature = "etcd")]
    pub fn on_keys(&mut self, keyspace: &Keyspace) -> Result<On<Keys>, Error> {
        self.active.shared().know(keyspace.name())?;
        let number = self.next_parts(1)?;
        Ok(self.take(keyspace::Branch::begin(keyspace, self.id, number)))
    }

    /// The number of the next part, if there can be so many more.
    fn next_parts(&self, count: u64) -> Result<u64, Error> {
        let has = self.parts.len() as u64;
        if has + count > TransactionId::PARTS_MAX {
            let message =
                format!("a transaction has at most {} branches", TransactionId::PARTS_MAX);
            return Err(Error::new(ErrorKind::Input, message));
        }
        Ok(has + 1)
    }

    fn take<C>(&mut self, part: impl Part + 'static) -> On<C> {
        self.parts.push(Box::new(part));
        tell(self.id, "a part has begun");
        On { position: self.parts.len() - 1, connection: PhantomData }
    }

    /// Commits everything, or nothing. It goes on by itself when the caller stops waiting.
    ///
    /// # Errors
    /// [`ErrorKind::Aborted`]: nothing was done, and why. [`ErrorKind::Unknown`]: it will be known
    /// later, from [`Transactions::outcome`](super::Transactions::outcome).
    pub async fn commit(self) -> Result<Committed, Error> {
        let Self { id, protocol, active, parts } = self;
        let last = last_agent(protocol, &parts);
        let (answer, outcome) = oneshot::channel();
        let (done, settled) = oneshot::channel();
        let parts = (1..).filter_map(NodeId::new).zip(parts).collect();
        let course = Course { id, parts, last, answer: Some(answer), why: None };
        let turn = active.shared().turn().await;
        tokio::spawn(async move {
            let Ended { is_settled, untold } = course.run(active.shared()).await;
            active.end(is_settled);
            drop(turn);
            // Whoever began it may have gone.
            if let Some((answer, error)) = untold {
                let _ = answer.send(Err(error));
            }
            let _ = done.send(is_settled);
        });
        match timeout(Self::PATIENCE, outcome).await {
            Ok(Ok(outcome)) => outcome.map(|()| Committed { id, settled }),
            Ok(Err(_)) | Err(_) => {
                let message = format!("the outcome of transaction {id} is not known yet");
                let hint = "query it later with `Transactions::outcome`";
                Err(Error::new(ErrorKind::Unknown, message).hint(hint))
            }
        }
    }

    /// Undoes everything, and keeps the connections.
    pub async fn rollback(mut self) {
        for part in &mut self.parts {
            part.leave().await;
        }
    }
}

/// Who decides, if not the log: in any case one who cannot prepare, or is alone.
fn last_agent(protocol: Protocol, parts: &[Box<dyn Part>]) -> Option<NodeId> {
    let writers = || (1..).zip(parts).filter(|(_, part)| !part.only_reads());
    let unable = writers().find(|(_, part)| !part.prepares());
    // Who decides is the only one that can make sure of what it has read.
    let reader = || (1..).zip(parts).find(|(_, part)| part.can_be_overtaken());
    let reader = || reader().filter(|_| writers().next().is_some());
    let is_decided = writers().count() == 1 || protocol == Protocol::LastAgent;
    let last = || writers().last().filter(|_| is_decided);
    let (number, _) = unable.or_else(reader).or_else(last)?;
    NodeId::new(number)
}

/// A transaction that is committed, perhaps a moment before all databases show it.
#[derive(Debug)]
pub struct Committed {
    id: TransactionId,
    settled: oneshot::Receiver<bool>,
}

impl Committed {
    /// Its name.
    pub const fn id(&self) -> TransactionId {
        self.id
    }

    /// Waits until every database has committed its part.
    ///
    /// # Errors
    /// One cannot be reached. The transaction is committed all the same, and that database follows
    /// when it is back.
    pub async fn everywhere(self) -> Result<(), Error> {
        if self.settled.await.unwrap_or(false) {
            return Ok(());
        }
        let message =
            format!("transaction {} is committed, but not yet applied in every database", self.id);
        Err(Error::new(ErrorKind::Unreachable, message)
            .hint("a recovery sweep completes it when the database is reachable again"))
    }
}

impl<C: 'static> Index<On<C>> for Transaction {
    type Output = C;

    /// # Panics
    /// The part is of another transaction, or its connection broke.
    fn index(&self, on: On<C>) -> &C {
        let connection = self.parts[on.position].connection().downcast_ref();
        connection.expect("the part is of this transaction")
    }
}

impl<C: 'static> IndexMut<On<C>> for Transaction {
    fn index_mut(&mut self, on: On<C>) -> &mut C {
        let connection = self.parts[on.position].connection_mut().downcast_mut();
        connection.expect("the part is of this transaction")
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("id", &self.id).finish_non_exhaustive()
    }
}
