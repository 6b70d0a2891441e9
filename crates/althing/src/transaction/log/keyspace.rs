//! A decision log in an Althing or etcd cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{mpsc, oneshot};

use super::{DecisionLog, Places, in_time};
use crate::engines::etcd::ledger::{Ledger, WRITES_MAX};
use crate::transaction::id::TransactionId;
use crate::url::EngineUrl;
use crate::{Error, ErrorKind};

/// Maximum requests queued for the writer task.
const ORDERS_MAX: usize = 4096;
/// Delay before retrying a failed write.
const PAUSE: Duration = Duration::from_millis(200);

/// Stores decisions as keys in a cluster, so that another coordinator can take over.
///
/// Opening the log fences the previous coordinator, which can then no longer write commits.
#[derive(Debug)]
pub(super) struct KeyspaceLog {
    owner: u64,
    ledger: Arc<Ledger>,
    orders: mpsc::Sender<Order>,
}

#[derive(Debug)]
enum Order {
    Commit(TransactionId, Places, oneshot::Sender<Result<(), Error>>),
    End(TransactionId),
    /// Acknowledged after all earlier commits are written.
    Look(oneshot::Sender<()>),
}

impl KeyspaceLog {
    pub(super) async fn open(url: EngineUrl) -> Result<Self, Error> {
        let ledger = Ledger::seize(url, &format!("{:016x}", rand::random::<u64>())).await?;
        let owner = u64::from_str_radix(ledger.title(), 16).map_err(|error| {
            let message = "the decision log in the cluster has an invalid ID";
            Error::new(ErrorKind::Server, message).caused_by(error)
        })?;
        let ledger = Arc::new(ledger);
        let (orders, waiting) = mpsc::channel(ORDERS_MAX);
        tokio::spawn(serve(ledger.clone(), waiting));
        Ok(Self { owner, ledger, orders })
    }
}

fn ending() -> Error {
    Error::new(ErrorKind::Unknown, "the program is shutting down")
}

fn taken_over() -> Error {
    let message = "another coordinator has taken over the decision log";
    Error::new(ErrorKind::Aborted, message).hint("retry the transaction on the new coordinator")
}

/// Writes queued requests in batches, one batch at a time.
async fn serve(ledger: Arc<Ledger>, mut orders: mpsc::Receiver<Order>) {
    let mut batch = Vec::new();
    while orders.recv_many(&mut batch, WRITES_MAX).await > 0 {
        let (mut entries, mut answers, mut ended) = (Vec::new(), Vec::new(), Vec::new());
        let mut looking = Vec::new();
        for order in batch.drain(..) {
            match order {
                Order::Commit(id, places, answer) => {
                    entries.push((id.to_string(), show(&places)));
                    answers.push(answer);
                }
                Order::End(id) => ended.push(id.to_string()),
                Order::Look(answer) => looking.push(answer),
            }
        }
        if !entries.is_empty() {
            let written = write(&ledger, &entries).await;
            for answer in answers {
                // The caller may have stopped waiting. The decision stands regardless.
                let _ = answer.send(written.clone());
            }
        }
        if !ended.is_empty() {
            // If this fails, a sweep finds the transactions finished and deletes them.
            let _ = ledger.delete(&ended).await;
        }
        for answer in looking {
            // The caller may have stopped waiting.
            let _ = answer.send(());
        }
    }
}

/// Retries until the write succeeds or the log is taken over. A write that may still arrive must
/// not be reported as failed.
async fn write(ledger: &Ledger, entries: &[(String, String)]) -> Result<(), Error> {
    let mut is_in_doubt = false;
    loop {
        match ledger.write(entries).await {
            Ok(true) => return Ok(()),
            // An earlier attempt may have succeeded before the takeover, and the new coordinator
            // may have finished the transaction since.
            Ok(false) if is_in_doubt => {
                let error = taken_over();
                return Err(Error::new(ErrorKind::Unknown, error.message().to_owned()));
            }
            Ok(false) => return Err(taken_over()),
            Err(error) => {
                is_in_doubt |= error.kind() != ErrorKind::Unreachable;
                tracing::warn!(%error, "cannot write the decision log; retrying");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Formats the stored value, such as `1=bank,2=shop`.
fn show(places: &Places) -> String {
    let places: Vec<String> =
        places.iter().map(|(branch, place)| format!("{branch}={place}")).collect();
    places.join(",")
}

fn read(text: &str) -> Option<Places> {
    let place = |text: &str| {
        let (branch, place) = text.split_once('=')?;
        Some((branch.parse().ok()?, place.to_owned()))
    };
    text.split(',').map(place).collect()
}

#[async_trait]
impl DecisionLog for KeyspaceLog {
    fn owner(&self) -> u64 {
        self.owner
    }

    async fn commit(&self, id: TransactionId, places: Places) -> Result<(), Error> {
        let (answer, written) = oneshot::channel();
        self.orders.send(Order::Commit(id, places, answer)).await.map_err(|_| ending())?;
        written.await.unwrap_or_else(|_| Err(ending()))
    }

    fn end(&self, id: TransactionId) {
        // If the queue is full, a later sweep ends the transaction.
        let _ = self.orders.try_send(Order::End(id));
    }

    async fn unfinished(&self) -> Result<BTreeMap<TransactionId, Places>, Error> {
        // The new coordinator deletes finished records, so a missing record proves nothing.
        let elsewhere = || {
            let error = Error::new(ErrorKind::Unreachable, taken_over().message());
            error.hint("query the outcome on the new coordinator")
        };
        let (answer, written) = oneshot::channel();
        let looked = async {
            self.orders.send(Order::Look(answer)).await.map_err(|_| ending())?;
            written.await.map_err(|_| ending())
        };
        in_time(looked).await?;
        let entries = self.ledger.read().await?.ok_or_else(elsewhere)?;
        let entry = |(key, value): (String, String)| {
            let places = read(&value);
            places.and_then(|places| Some((key.parse().ok()?, places))).ok_or_else(|| {
                let message = format!("the decision log has an invalid entry: {key}");
                Error::new(ErrorKind::Server, message)
            })
        };
        entries.into_iter().map(entry).collect()
    }
}
