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

/// So many orders wait for the cluster at most.
const ORDERS_MAX: usize = 4096;
/// The pause after the cluster did not answer.
const PAUSE: Duration = Duration::from_millis(200);

/// Decisions as keys of a cluster, where another coordinator finds them.
///
/// Whoever opens the log shuts out the one before it: of two that are alive only the later one can
/// commit anything.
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
    /// Answered when everything is written that was ordered before.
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

/// Writes what has come in, one request after the other.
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
                // Whoever asked may have gone; the decision holds all the same.
                let _ = answer.send(written.clone());
            }
        }
        if !ended.is_empty() {
            // What stays is found to be done already, and deleted then.
            let _ = ledger.delete(&ended).await;
        }
        for answer in looking {
            // Whoever asked may have gone.
            let _ = answer.send(());
        }
    }
}

/// Insists until it is known what came of it: a commit that may still arrive must not be taken for
/// one that never will.
async fn write(ledger: &Ledger, entries: &[(String, String)]) -> Result<(), Error> {
    let mut is_in_doubt = false;
    loop {
        match ledger.write(entries).await {
            Ok(true) => return Ok(()),
            // The first request may have been carried out before the other coordinator came, and it
            // has carried that through since.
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

/// As in `1=bank,2=shop`.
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
        // If there is no room it is found to be done already, later.
        let _ = self.orders.try_send(Order::End(id));
    }

    async fn unfinished(&self) -> Result<BTreeMap<TransactionId, Places>, Error> {
        // It has carried through what was decided here, and so nothing is said of that.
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
