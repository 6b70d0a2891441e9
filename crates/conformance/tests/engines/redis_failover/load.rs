//! Holders, a producer and consumers that keep working while a test breaks their servers.

use std::collections::BTreeSet;
use std::future::IntoFuture as _;
use std::sync::Arc;
use std::time::Duration;

use althing::queue::{Consumer, Message};
use althing::{Althing, Guard, Queue, Token};
use althing_conformance::{TEST_TIMEOUT, connect, eventually};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The queues under load.
pub(super) const QUEUES: [&str; 3] = ["mail", "orders", "reports"];
/// Outlasts a failover, so that no lock is freed by its lease.
const LEASE: Duration = Duration::from_secs(600);

/// No client is ever opened again.
pub(super) struct Load {
    althing: Althing,
    record: Arc<Mutex<Record>>,
    tasks: JoinSet<()>,
    /// A lock that is held throughout, and its waiter.
    held: Guard,
    waiter: JoinSet<Result<Guard, althing::Error>>,
    /// Ends when a consumer that never polls gets a message.
    sleeper: JoinSet<()>,
}

#[derive(Default)]
struct Record {
    /// The token of each write to the protected resource.
    writes: Vec<Token>,
    /// The number of messages that each queue has acknowledged.
    sent: u64,
    received: BTreeSet<(&'static str, u64)>,
}

impl Load {
    pub(super) async fn start(url: &str) -> Self {
        let althing = connect(url).await;
        let record = Arc::<Mutex<Record>>::default();
        let mut tasks = JoinSet::new();
        for name in QUEUES {
            let client = connect(url).await;
            let consumer = client.queue(name).consumer().lease(Duration::from_secs(5));
            let consumer = consumer.attempts(1000).start().await.expect("the consumer starts");
            tasks.spawn(consume(consumer, name, record.clone()));
            tasks.spawn(hold(client, record.clone()));
        }
        tasks.spawn(produce(althing.clone(), record.clone()));
        let held = althing.lock("held").acquire().lease(LEASE).await.expect("the lock is free");
        let other = connect(url).await;
        let mut waiter = JoinSet::new();
        let mut sleeper = JoinSet::new();
        waiter.spawn(other.lock("held").acquire().lease(LEASE).into_future());
        let consumer = other.queue("idle").consumer().poll(LEASE).start().await;
        let consumer = consumer.expect("the consumer starts");
        sleeper.spawn(async move { drop(consumer.receive().await.expect("a message")) });
        let mut load = Self { althing, record, tasks, held, waiter, sleeper };
        load.expect_progress().await;
        load
    }

    /// Waits until the lock has changed hands, and each consumer has a message that is sent later.
    pub(super) async fn expect_progress(&mut self) {
        let read = |record: &Record| (record.writes.len(), record.sent);
        let (writes, sent) = read(&self.record.lock());
        let progress = eventually("the work does not go on", async || {
            let record = self.record.lock();
            record.writes.len() > writes + 20
                && QUEUES.iter().all(|name| record.received.contains(&(name, sent + 10)))
        });
        tokio::select! {
            () = progress => {}
            ended = self.tasks.join_next() => panic!("a client has stopped: {ended:?}"),
        }
    }

    /// Checks that no acknowledged write was lost, and that wakeups still arrive.
    pub(super) async fn finish(mut self) {
        let sent = self.record.lock().sent;
        eventually("an acknowledged message is lost", async || {
            let received = &self.record.lock().received;
            (0..sent).all(|number| QUEUES.iter().all(|name| received.contains(&(name, number))))
        })
        .await;
        self.tasks.shutdown().await;
        // A resource that checks tokens would have rejected a write.
        assert!(self.record.lock().writes.is_sorted(), "two clients held the lock");

        assert!(self.waiter.try_join_next().is_none(), "the waiter has not waited");
        let token = self.held.token();
        self.held.release().await.expect("the lock was never lost");
        let next = self.waiter.join_next().await.expect("a waiter").expect("no panic");
        assert!(next.expect("the waiter acquires").token() > token);
        send(&self.althing.queue("idle"), 0).await;
        let woken = timeout(TEST_TIMEOUT, self.sleeper.join_next()).await;
        woken.expect("the consumer is woken").expect("a consumer").expect("no panic");
    }
}

async fn hold(althing: Althing, record: Arc<Mutex<Record>>) {
    loop {
        let acquire = althing.lock("contended").acquire().lease(Duration::from_secs(20));
        let guard = match acquire.await {
            Err(error) if error.is_lost() => continue,
            acquired => acquired.expect("a wait outlasts a failover"),
        };
        for _ in 0..2 {
            if guard.check().is_ok() {
                record.lock().writes.push(guard.token());
            }
            sleep(Duration::from_millis(5)).await;
        }
        if let Err(error) = guard.release().await {
            assert!(error.is_lost() || error.is_transient(), "{error}");
        }
    }
}

async fn produce(althing: Althing, record: Arc<Mutex<Record>>) {
    for number in 0..=u64::MAX {
        for name in QUEUES {
            send(&althing.queue(name), number).await;
        }
        record.lock().sent += 1;
        sleep(Duration::from_millis(10)).await;
    }
}

async fn send(queue: &Queue, number: u64) {
    let message = Message::new(number.to_string()).id(number.to_string());
    while let Err(error) = queue.send(message.clone()).await {
        assert!(error.is_transient(), "{error:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn consume(consumer: Consumer, name: &'static str, record: Arc<Mutex<Record>>) {
    loop {
        let delivery = consumer.receive().await.expect("a consumer outlasts a failover");
        let number = String::from_utf8_lossy(delivery.body()).parse().expect("a number");
        record.lock().received.insert((name, number));
        delivery.done().detach();
    }
}
