//! A shop that saves orders in PostgreSQL and sends one e-mail for each, while its processes and
//! servers are killed.
//!
//! Producers write each order and its message in one transaction. Relays move the messages to a
//! queue. Consumers record each e-mail in one transaction with the inbox.

mod roles;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use althing::outbox::Outbox;
use althing::queue::Feature;
use althing::transaction::Connection as _;
use althing_testbed::Process;
use tokio::time::sleep;

pub use roles::run_if_child;

use crate::{Deployment, TEST_TIMEOUT, connect};
use roles::{QUEUE, Role, Task};

const SCHEMA: &str = "
  CREATE TABLE customers (id bigint PRIMARY KEY, orders bigint NOT NULL);
  INSERT INTO customers SELECT generate_series(0, 19), 0;
  CREATE TABLE orders (customer bigint, number bigint, PRIMARY KEY (customer, number));
  CREATE TABLE emails (seq bigserial, customer bigint, number bigint)";

/// The servers and processes of the shop. They are killed on drop.
#[derive(Debug)]
pub struct Shop {
    processes: Vec<(Role, Process)>,
    database: Deployment,
    broker: Deployment,
    task: Task,
    /// How often each kind of process was killed.
    pub kills: BTreeMap<&'static str, u32>,
    _folder: tempfile::TempDir,
}

impl Shop {
    /// Creates the tables in `database`, and starts two processes of each role. Their `main` must
    /// call [`run_if_child`].
    ///
    /// # Panics
    /// If a server fails.
    pub async fn open(database: Deployment, broker: Deployment) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let report = folder.path().join("acknowledged");
        let task = Task { database: database.url(), broker: broker.url(), report };
        query(&task.database, SCHEMA).await;
        let outbox = Outbox::open(&task.database).await.expect("a valid URL");
        outbox.create_tables().await.expect("the tables are created");
        connect(&task.broker).await.queue(QUEUE).create().await.expect("the queue is created");
        let roles = Role::ALL.into_iter().chain(Role::ALL);
        let processes = roles.map(|role| (role, task.spawn(role))).collect();
        Self { processes, database, broker, task, kills: BTreeMap::new(), _folder: folder }
    }

    /// Kills a random producer, relay or consumer with SIGKILL, and starts another.
    pub async fn kill_process(&mut self) {
        sleep(Duration::from_millis(rand::random_range(10..150))).await;
        let index = rand::random_range(0..self.processes.len());
        let (role, process) = &mut self.processes[index];
        process.kill();
        *process = self.task.spawn(*role);
        *self.kills.entry(role.name()).or_default() += 1;
    }

    /// Kills the database or the broker with SIGKILL, starts it again, and waits for more e-mails.
    ///
    /// # Panics
    /// If the shop does not recover.
    pub async fn kill_server(&mut self, is_broker: bool) {
        let (name, server) = match is_broker {
            true => ("broker", &mut self.broker),
            false => ("database", &mut self.database),
        };
        for node in server.nodes() {
            node.kill();
            node.start();
        }
        *self.kills.entry(name).or_default() += 1;
        // The broker may take much longer to start than its consumers take to finish.
        connect(&self.task.broker).await;
        let before = self.count("emails").await;
        let start = Instant::now();
        while self.count("emails").await == before {
            assert!(start.elapsed() < 2 * TEST_TIMEOUT, "no e-mail since the {name} was killed");
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Counts the rows of `orders` or `emails`.
    ///
    /// # Panics
    /// If the database fails.
    pub async fn count(&self, table: &str) -> u64 {
        query(&self.task.database, &format!("SELECT count(*) FROM {table}")).await[0][0]
    }

    /// Stops the producers, waits for the other processes, and checks the result. Returns a
    /// description of what holds.
    ///
    /// # Panics
    /// If an order or an e-mail is lost, doubled or out of order.
    pub async fn finish(&mut self) -> String {
        self.processes.retain(|(role, _)| *role != Role::Producer);
        // A commit of a killed producer can still be under way.
        query(&self.task.database, "LOCK TABLE orders").await;
        let queue = connect(&self.task.broker).await.queue(QUEUE);
        let start = Instant::now();
        let counts = loop {
            let waiting = self.count("althing_outbox").await;
            let counts = queue.counts().await;
            let orders = self.count("orders").await;
            let emails = self.count("emails").await;
            match counts {
                Ok(it) if waiting + it.unfinished() == 0 && emails >= orders => break it,
                _ => assert!(
                    start.elapsed() < 2 * TEST_TIMEOUT,
                    "{emails} e-mails for {orders} orders; {waiting} in the outbox; {counts:?}"
                ),
            }
            sleep(Duration::from_millis(100)).await;
        };
        let url = &self.task.database;
        let orders = query(url, "SELECT customer, number FROM orders ORDER BY 1, 2").await;
        let guarantees = queue.guarantees().await.expect("the queues are open");
        let has_keys = guarantees.supports(Feature::OrderByKey);
        let order = if has_keys { "customer, seq" } else { "customer, number" };
        let emails = format!("SELECT customer, number FROM emails ORDER BY {order}");
        assert!(query(url, &emails).await == orders, "an e-mail is lost, doubled or out of order");

        let saved: BTreeSet<_> = orders.iter().map(|it| format!("{} {}", it[0], it[1])).collect();
        let acknowledged = std::fs::read_to_string(&self.task.report).expect("there are orders");
        assert_eq!(acknowledged.lines().find(|it| !saved.contains(*it)), None, "an order is lost");
        assert_eq!((counts.sent, counts.dead, counts.purged), (counts.done, 0, 0));
        if guarantees.supports(Feature::Totals) && guarantees.supports(Feature::Deduplication) {
            assert_eq!(counts.done, orders.len() as u64, "each message is done once");
        }
        let in_order = if has_keys { ", in the order of each customer" } else { "" };
        format!("{} orders, each with exactly one e-mail{in_order}", orders.len())
    }
}

/// Runs statements on a new connection, and returns the numbers that they select.
async fn query(url: &str, statements: &str) -> Vec<Vec<u64>> {
    let start = Instant::now();
    let mut client = loop {
        match roles::connect(url).await {
            Ok(client) => break client,
            Err(error) => assert!(start.elapsed() < TEST_TIMEOUT, "{error}"),
        }
        sleep(Duration::from_millis(50)).await;
    };
    let rows = client.run(&format!("BEGIN; {statements}; COMMIT")).await.expect("it runs");
    let numbers = |row: Vec<String>| row.iter().map(|it| it.parse().expect("a number")).collect();
    rows.into_iter().map(numbers).collect()
}
