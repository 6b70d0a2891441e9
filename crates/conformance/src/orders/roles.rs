//! The shop's producers, relays and consumers. Each is the current executable in a child process.

use std::convert::Infallible;
use std::error::Error;
use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use althing::Althing;
use althing::outbox::{self, Inbox, Outbox};
use althing::queue::{Feature, Message};
use althing_testbed::Process;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

pub(super) const QUEUE: &str = "mail";

/// Holds the role and the fields of the [`Task`], one a line.
const VARIABLE: &str = "ALTHING_SHOP_CHILD";
/// Short, so that the work of a killed process soon goes to another.
const LEASE: Duration = Duration::from_millis(500);

type Failure = Box<dyn Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Producer,
    Relay,
    Consumer,
}

impl Role {
    pub(super) const ALL: [Self; 3] = [Self::Producer, Self::Relay, Self::Consumer];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Producer => "producer",
            Self::Relay => "relay",
            Self::Consumer => "consumer",
        }
    }
}

/// What every child needs to know.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) database: String,
    pub(super) broker: String,
    /// The file in which producers list the orders whose commit was acknowledged.
    pub(super) report: PathBuf,
}

impl Task {
    /// Starts a child. It exits when its standard input closes, so it cannot outlive its parent.
    pub(super) fn spawn(&self, role: Role) -> Process {
        let Self { database, broker, report } = self;
        let task = format!("{}\n{database}\n{broker}\n{}", role.name(), report.display());
        let program = std::env::current_exe().expect("the path of this executable");
        Process::spawn(Command::new(program).env(VARIABLE, task).stdin(Stdio::piped()))
    }
}

/// Runs a role if a [`Shop`](super::Shop) started this process, and otherwise returns `None`.
pub fn run_if_child() -> Option<ExitCode> {
    let task = std::env::var(VARIABLE).ok()?;
    let [role, database, broker, report] = task.lines().collect::<Vec<_>>().try_into().ok()?;
    let role = Role::ALL.into_iter().find(|it| it.name() == role)?;
    let task = Task { database: database.into(), broker: broker.into(), report: report.into() };
    std::thread::spawn(|| {
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async {
        loop {
            // An error comes from a server that was killed.
            let _ = match role {
                Role::Producer => produce(&task).await,
                Role::Relay => relay(&task).await,
                Role::Consumer => consume(&task).await,
            };
            sleep(Duration::from_millis(100)).await;
        }
    })
}

pub(super) async fn connect(url: &str) -> Result<Client, Failure> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Saves orders, each with its message.
async fn produce(task: &Task) -> Result<Infallible, Failure> {
    let queue = Althing::connect(&task.broker).await?.queue(QUEUE);
    let has_keys = queue.guarantees().await?.supports(Feature::OrderByKey);
    let mut report = File::options().create(true).append(true).open(&task.report)?;
    let mut client = connect(&task.database).await?;
    loop {
        let transaction = client.transaction().await?;
        // The lock on the customer's row puts the transactions of one key in order.
        let next = "UPDATE customers SET orders = orders + 1 WHERE id = $1 RETURNING orders";
        let customer = rand::random_range(0..20_i64);
        let number: i64 = transaction.query_one(next, &[&customer]).await?.get(0);
        transaction.execute("INSERT INTO orders VALUES ($1, $2)", &[&customer, &number]).await?;
        let mut message = Message::new(format!("{customer} {number}"));
        message.key = has_keys.then(|| customer.to_string());
        outbox::send(&transaction, QUEUE, message).await?;
        // Meanwhile the other producer commits later rows of the outbox.
        sleep(Duration::from_millis(rand::random_range(0..20))).await;
        transaction.commit().await?;
        report.write_all(format!("{customer} {number}\n").as_bytes())?;
    }
}

async fn relay(task: &Task) -> Result<Infallible, Failure> {
    let broker = Althing::connect(&task.broker).await?;
    let relay = Outbox::open(&task.database).await?.relay(&broker).await?;
    relay.lease(LEASE).run().await
}

/// Records one e-mail for each message.
async fn consume(task: &Task) -> Result<Infallible, Failure> {
    let mut client = connect(&task.database).await?;
    let queue = Althing::connect(&task.broker).await?.queue(QUEUE);
    let consumer = queue.consumer().lease(LEASE).attempts(1000).start().await?;
    let inbox = Inbox::new(QUEUE);
    loop {
        let delivery = consumer.receive().await?;
        let transaction = client.transaction().await?;
        if inbox.accept(&transaction, delivery.message()).await? {
            let order = str::from_utf8(delivery.body())?.split_once(' ').ok_or("not an order")?;
            let customer: i64 = order.0.parse()?;
            let number: i64 = order.1.parse()?;
            let insert = "INSERT INTO emails (customer, number) VALUES ($1, $2)";
            transaction.execute(insert, &[&customer, &number]).await?;
        }
        transaction.commit().await?;
        delivery.done().detach();
    }
}
