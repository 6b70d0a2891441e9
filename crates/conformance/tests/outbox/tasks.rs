//! A task in the outbox of the engine's database counts as a task of its queue.

use std::time::Duration;

use althing::tasks::{Flow, Sending, State, Submitted, Task};
use althing::work::{Failure, Worker};
use althing::{Althing, Error};
use althing_conformance::connect;
use serde::{Deserialize, Serialize};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Serialize, Deserialize)]
struct Double {
    number: u32,
}

impl Task for Double {
    const NAME: &str = "double";
}

/// Each statement of the connection commits by itself.
pub(super) async fn check(url: &str, connection: &mut impl Transactions) -> Result<(), Error> {
    let althing = connect(url).await;
    let tasks = althing.tasks("numbers");
    tasks.create_outbox().await?;
    let send = |id: &str, number| tasks.send(&Double { number }).id(id);

    assert!(connection.send(send("cancelled", 1)).await?);
    assert!(!connection.send(send("cancelled", 2)).await?);
    assert_eq!(send("cancelled", 3).await?.duplicates, 1);
    assert!(tasks.queue().cancel("cancelled").await?);

    let withdrawn = connection.submit(send("withdrawn", 4)).await?;
    assert!(tasks.submitted::<Double>("withdrawn").cancel().await?);
    let first = connection.submit(send("kept", 5)).await?;
    let duplicate = connection.submit(send("kept", 6)).await?;
    let flow = tasks.call(&Double { number: 7 }).then(tasks.step::<Double>()).keep_result(HOUR);
    let flow = connection.start(flow, &althing).await?;
    for waiting in [&first, &tasks.submitted::<Double>("kept"), &tasks.flow(flow.id())] {
        assert_eq!(waiting.status().await?.state, State::Waiting);
    }

    let double = async |task: Double| Ok::<_, Failure>(task.number * 2);
    tasks.handlers(()).on(double).until_idle(Duration::ZERO).run(Worker::new(1)).await?;
    for (submitted, expected) in [(first, 10), (duplicate, 10), (flow, 28)] {
        assert_eq!(submitted.status().await?.result::<u32>()?, expected);
    }
    assert_eq!(withdrawn.status().await?.state, State::Cancelled);
    assert_eq!(tasks.queue().counts().await?.sent, 4, "one task, the start of the flow, two steps");
    Ok(())
}

/// The calls that take a transaction, on one driver's connection.
pub(super) trait Transactions {
    async fn send(&mut self, task: Sending) -> Result<bool, Error>;
    async fn submit(&mut self, task: Sending) -> Result<Submitted, Error>;
    async fn start(&mut self, flow: Flow, althing: &Althing) -> Result<Submitted, Error>;
}

macro_rules! transactions {
    ($($connection:ty),*) => {$(
        impl Transactions for $connection {
            async fn send(&mut self, task: Sending) -> Result<bool, Error> {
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
