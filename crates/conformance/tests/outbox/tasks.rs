//! A task in the outbox of the engine's database counts as a task of its queue.

use std::time::Duration;

use althing::outbox::Outbox;
use althing::tasks::{Flow, Sending, State, Submitted, Task};
use althing::transaction::Connection;
use althing::work::{Failure, Worker};
use althing::{Althing, AsClient as _, Error};
use althing_conformance::connect;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

const HOUR: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize)]
struct Double {
    number: u32,
}

impl Task for Double {
    const NAME: &str = "double";
}

/// Outside of a transaction, each statement of the connection commits by itself.
pub(super) async fn check(url: &str, connection: &mut impl Transactions) -> Result<(), Error> {
    let althing = connect(url).await;
    let tasks = althing.tasks("numbers");
    tasks.create_outbox().await?;
    // The first use creates the tables, which can outlast the check for a duplicate.
    tasks.queue().create().await?;
    let send = |id: &str, number| tasks.send(&Double { number }).id(id);

    assert!(connection.write(send("cancelled", 1)).await?);
    assert!(!connection.write(send("cancelled", 2)).await?);
    assert_eq!(send("cancelled", 3).await?.duplicates, 1);
    assert!(tasks.queue().cancel("cancelled").await?);

    let withdrawn = connection.submit(send("withdrawn", 4)).await?;
    assert!(tasks.submitted::<Double>("withdrawn").cancel().await?);
    let first = connection.submit(send("kept", 5)).await?;
    let duplicate = connection.submit(send("kept", 6)).await?;
    let flow = tasks.call(&Double { number: 7 }).then(tasks.step::<Double>()).keep_result(HOUR);
    let repeated_flow = flow.clone().id("sum");
    let flow = connection.start(flow.id("sum"), &althing).await?;
    let repeated_flow = connection.start(repeated_flow, &althing).await?;
    connection.write(tasks.send(&Double { number: 8 }).replacing("page")).await?;
    let newer = tasks.send(&Double { number: 9 }).replacing("page").submit(HOUR).await?;
    for waiting in [&first, &tasks.submitted::<Double>("kept"), &tasks.flow("sum"), &newer] {
        assert_eq!(waiting.status().await?.state, State::Waiting);
    }
    for id in ["kept", "sum", flow.id()] {
        assert_eq!(Submitted::find_all(althing.as_client(), id).await?.len(), 1, "{id}");
    }

    connection.run("BEGIN").await.expect("it begins");
    let rolled_back =
        connection.start(Flow::from(tasks.call(&Double { number: 1 })).id("sum"), &althing).await?;
    let uncommitted = connection.submit(tasks.send(&Double { number: 1 })).await?;
    assert!(uncommitted.cancel().await?);
    assert!(!connection.submit(send("chosen", 1)).await?.cancel().await?, "it would keep its ID");
    connection.run("ROLLBACK").await.expect("it ends");

    // The start of the flow now waits in its queue.
    let outbox = Outbox::open(url).await?;
    let relay = outbox.relay(&althing).await?;
    let has_left = async {
        while outbox.backlogs().await?.iter().any(|backlog| backlog.queue == "numbers") {
            sleep(Duration::from_millis(10)).await;
        }
        Ok::<_, Error>(())
    };
    tokio::select! {
        never = relay.run() => match never {},
        result = has_left => result?,
    }
    assert_eq!(tasks.flow("sum").status().await?.state, State::Waiting);
    let last = connection.submit(send("last", 10)).await?;

    let double = async |task: Double| Ok::<_, Failure>(task.number * 2);
    tasks.handlers(()).on(double).until_idle(Duration::ZERO).run(Worker::new(1)).await?;
    for (submitted, expected) in
        [(first, 10), (duplicate, 10), (flow, 28), (repeated_flow, 28), (newer, 18), (last, 20)]
    {
        assert_eq!(submitted.status().await?.result::<u32>()?, expected);
    }
    assert_eq!(rolled_back.status().await?.state, State::Unknown);
    for cancelled in [withdrawn, uncommitted] {
        assert_eq!(cancelled.status().await?.state, State::Cancelled);
    }
    assert_eq!(tasks.queue().counts().await?.sent, 8, "four tasks, two starts, and two steps");
    Ok(())
}

/// The calls that take a transaction, on one driver's connection.
pub(super) trait Transactions: Connection {
    async fn write(&mut self, task: Sending) -> Result<bool, Error>;
    async fn submit(&mut self, task: Sending) -> Result<Submitted, Error>;
    async fn start(&mut self, flow: Flow, althing: &Althing) -> Result<Submitted, Error>;
}

macro_rules! transactions {
    ($($connection:ty),*) => {$(
        impl Transactions for $connection {
            async fn write(&mut self, task: Sending) -> Result<bool, Error> {
                task.is_new_within(self).await
            }

            async fn submit(&mut self, task: Sending) -> Result<Submitted, Error> {
                task.submit_within(HOUR, self).await
            }

            async fn start(&mut self, flow: Flow, althing: &Althing) -> Result<Submitted, Error> {
                flow.submit_within(althing, self).await
            }
        }
    )*};
}

transactions!(sqlx::PgConnection, sqlx::MySqlConnection);
