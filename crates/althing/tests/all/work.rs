//! What only the library's front ends have. `docs/reference/workers.md` has the rules that all
//! share.

use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use althing::kv::Write;
use althing::queue::{Message, Stage};
use althing::schedule::{Cron, Missed};
use althing::tasks::Task;
use althing::work::{Attempt, Ending, Failure, Worker, roster};
use althing::{Althing, Error, ErrorKind};
use futures_util::{TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Serialize, Deserialize)]
struct Chore {
    kind: String,
}

impl Task for Chore {
    const NAME: &str = "chore";
    const ATTEMPTS: Option<u32> = Some(2);
    const TIME_LIMIT: Option<Duration> = Some(MINUTE);
}

type Counter = Arc<dyn Fn() -> usize + Send + Sync>;

fn counter() -> Counter {
    let count = AtomicUsize::new(0);
    Arc::new(move || count.fetch_add(1, Ordering::Relaxed))
}

async fn chore(task: Chore, count: Counter, _: Attempt) -> Result<(), Failure> {
    match &*task.kind {
        "fails" => {
            Err(Error::new(ErrorKind::Server, "outer").with_source(std::io::Error::other("inner")))?
        }
        "hangs" => pending().await,
        "is invalid" => Err(Failure::reject("no use")),
        "panics" => panic!("no luck"),
        "waits" if count() < 4 => Err(Failure::postpone(MINUTE, "not yet")),
        _ => Ok(()),
    }
}

#[tokio::test(start_paused = true)]
async fn each_failure_has_its_attempts_and_its_record() -> Result<(), Error> {
    let tasks = Althing::in_memory().tasks("chores");
    for kind in ["fails", "hangs", "is invalid", "panics", "waits"] {
        tasks.send(&Chore { kind: kind.into() }).await?;
    }
    let handlers = tasks.handlers(counter()).handle(chore).until_idle(2 * MINUTE);
    tokio::spawn(handlers.run(Worker::new(8).machine("web")))
        .await
        .expect("it outlasts a panic")?;
    assert_eq!(tasks.queue().counts().await?.done, 1);
    let mut ends = Vec::new();
    for dead in tasks.queue().peek_page(Stage::Dead, None, 9).await? {
        let record = dead.attempt.expect("a failure leaves a record");
        assert!(record.worker.starts_with("web:") && record.task.as_deref() == Some("chore"));
        ends.push(format!("{} {}", dead.attempts, record.error.unwrap_or_default()));
    }
    let overdue = "2 the attempt exceeded its time limit of 60s";
    assert_eq!(ends, ["2 outer: inner", overdue, "1 no use", "2 the handler panicked: no luck"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_that_blocks_holds_up_no_other() -> Result<(), Error> {
    let queue = Althing::in_memory().queue("images");
    queue.send_all(["a", "b", "c"]).await?;
    let all_run = Arc::new(Barrier::new(3));
    let handler = move |_| {
        tokio::task::block_in_place(|| all_run.wait());
        async { Ok(()) }
    };
    let consuming = Worker::new(3).consume(queue.consumer().start().await?);
    consuming.until_idle(Duration::ZERO).run(handler).await?;
    assert_eq!(queue.counts().await?.done, 3);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_sources_of_a_worker_share_its_slot_its_row_and_its_drain() -> Result<(), Error> {
    let althing = Althing::in_memory();
    let worker = Worker::new(1);
    let idle = worker.consume(althing.queue("idle").consumer().start().await?);
    let idle = tokio::spawn(idle.run(async |_| Ok(())));
    let ticks = counter();
    let count = ticks.clone();
    let schedule = althing.schedule("report", Cron::new("* * * * *")?);
    let ticking = tokio::spawn(schedule.run_on(worker, move |_, _| {
        assert!(count() > 0, "the first tick panics");
        async { Ok(()) }
    }));
    sleep(5 * MINUTE).await;
    assert!(ticks() >= 4);
    let [listed] = &roster::list(&althing).await?[..] else { panic!("there is one worker") };
    assert_eq!(listed.sources.len(), 2);
    roster::drain(&althing, listed).await?;
    for source in [idle, ticking] {
        timeout(MINUTE, source).await.expect("it is drained").expect("no panic")?;
    }
    assert_eq!(roster::list(&althing).await?, []);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sent_ticks_pile_up_only_on_request() -> Result<(), Error> {
    for (missed, expected) in [(Missed::Latest, 1..=1), (Missed::Skip, 1..=1), (Missed::All, 4..=5)]
    {
        let althing = Althing::in_memory();
        let queue = althing.queue("chores");
        let schedule = althing.schedule("poll", Cron::new("* * * * *")?).missed(missed);
        let destination = queue.clone();
        tokio::spawn(async move { schedule.send(&destination, |_| Message::new("")).await });
        for _ in 0..2 {
            sleep(9 * MINUTE / 2).await;
            assert!(expected.contains(&queue.purge().await?), "{missed:?}");
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_private_store_follows_the_paused_clock() -> Result<(), Error> {
    let althing = Althing::in_memory();
    let guard = althing.lock("report").acquire().await?;
    althing.kv().write(Write::put("session", "x").ttl(2 * MINUTE)).await?;
    assert_eq!(Althing::in_memory().kv().get("session").await?, None);
    for is_kept in [true, false] {
        sleep(3 * MINUTE / 2).await;
        assert_eq!(althing.kv().get("session").await?.is_some(), is_kept);
    }
    guard.release().await
}

#[tokio::test(start_paused = true)]
async fn an_only_attempt_keeps_its_slot_until_its_outcome_is_stored() -> Result<(), Error> {
    let queue = Althing::in_memory().queue("payments");
    queue.send("first").await?;
    let consumer = queue.consumer().attempts(1).start().await?;
    let worker = Worker::new(1);
    let stopping = worker.clone();
    let handler = move |_| {
        stopping.stop();
        async { Ok(()) }
    };
    worker.consume(consumer).run(handler).await?;
    assert_eq!(queue.counts().await?.done, 1);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_worker_interrupts_and_closes_its_attempts() -> Result<(), Error> {
    let queue = Althing::in_memory().queue("images");
    queue.send("large").await?;
    let (sender, mut started) = mpsc::channel(1);
    let consuming = Worker::new(1).consume(queue.consumer().start().await?);
    let running = tokio::spawn(consuming.run(move |attempt| {
        sender.try_send(attempt).expect("there is one attempt");
        pending()
    }));
    let attempt = started.recv().await.expect("it starts");
    running.abort();
    timeout(MINUTE, attempt.interrupt().closed()).await.expect("it has left its slot");
    assert_eq!(attempt.interrupt().ending(), Some(Ending::Stop));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_waits_for_its_job_can_be_drained() -> Result<(), Error> {
    let althing = Althing::in_memory();
    let waiting = tokio::spawn(althing.jobs::<u8, ()>("later").worker().run(async |_| Ok(())));
    sleep(MINUTE).await;
    let [listed] = &roster::list(&althing).await?[..] else { panic!("there is one worker") };
    roster::drain(&althing, listed).await?;
    timeout(MINUTE, waiting).await.expect("it is drained").expect("no panic")
}

#[tokio::test(start_paused = true)]
async fn a_drain_reaches_a_worker_that_was_suspended_beyond_its_lease() -> Result<(), Error> {
    let althing = Althing::in_memory();
    let consuming = Worker::new(1).consume(althing.queue("mail").consumer().start().await?);
    let running = tokio::spawn(consuming.run(async |_| Ok(())));
    sleep(MINUTE).await;
    let listed = &roster::list(&althing).await?[0];
    roster::drain(&althing, listed).await?;
    assert!(roster::is_drain_pending(&althing, listed).await?);
    tokio::time::advance(60 * MINUTE).await;
    timeout(MINUTE, running).await.expect("it is drained").expect("no panic")?;
    assert!(!roster::is_drain_pending(&althing, listed).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_unknown_task_with_many_attempts_holds_up_no_other() -> Result<(), Error> {
    let tasks = Althing::in_memory().tasks("chores");
    let queue = tasks.queue();
    queue.send(r#"{"task":"newer","args":[],"kwargs":{}}"#).await?;
    let newer = queue.consumer().attempts(25).start().await?;
    for _ in 0..2 {
        newer.receive().await?.retry_after(MINUTE / 12, "no luck").await?;
    }
    newer.close().await;
    tasks.send(&Chore { kind: "hangs".into() }).await?;
    tasks.send(&Chore { kind: "is quick".into() }).delay(MINUTE / 6).await?;
    tokio::spawn(tasks.handlers(counter()).handle(chore).run(Worker::new(8)));
    sleep(MINUTE / 4).await;
    assert_eq!(queue.counts().await?.done, 1);
    Ok(())
}

#[tokio::test]
async fn a_function_takes_a_connection_in_each_form_that_releases_took() -> Result<(), Error> {
    use althing::work::roster::list;

    let shared = Arc::new(Althing::in_memory());
    assert!(list(&shared).await?.is_empty());
    assert!(list(&Althing::connect("mem:forms").await?).await?.is_empty());
    for listing in [&*shared].map(list) {
        assert!(listing.await?.is_empty());
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_message_that_expires_while_it_waits_for_a_slot_does_not_start() -> Result<(), Error> {
    let althing = Althing::in_memory();
    let queues = ["codes", "links"].map(|name| althing.queue(name));
    for queue in &queues {
        queue.send(Message::new("").expires_in(Duration::from_millis(10))).await?;
    }

    // Both sources claim for the one slot.
    let worker = Worker::new(1);
    let consume = async |queue: &althing::Queue| {
        let consuming = worker.consume(queue.consumer().start().await?).until_idle(MINUTE);
        consuming
            .run(async |_| {
                sleep(Duration::from_millis(20)).await;
                Ok(())
            })
            .await?;
        queue.counts().await
    };
    let (codes, links) = tokio::try_join!(consume(&queues[0]), consume(&queues[1]))?;
    assert_eq!((codes.done + links.done, codes.purged + links.purged), (1, 1));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn results_fail_if_a_later_input_is_stored_before_an_earlier_one() -> Result<(), Error> {
    let althing = Althing::in_memory();
    let job = althing.jobs::<u64, u64>("squares");
    job.submit(stream::iter([7, 8])).await?;

    let id = job.status().await?.expect("the job exists").id;
    let queue = althing.queue(&format!("job.squares.{id:08x}.0"));
    queue.cancel("0").await?;
    queue.send(Message::new("7").id("0")).await?;
    job.worker().run(async |task| Ok(task.input)).await?;

    let results = job.results_in_order().try_collect::<Vec<_>>().await;
    let error = results.expect_err("the second result comes first");
    assert!(error.message().contains("out of order"), "{error}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_consumer_claims_ahead_only_during_a_backlog() -> Result<(), Error> {
    const MOMENT: Duration = Duration::from_millis(10);
    let althing = Althing::in_memory();
    let queue = althing.queue("mail");
    let consumer = queue.consumer().start().await?;

    // A trickle of quick messages, and a backlog of them that has ended a while ago.
    for (batches, size, pause) in [(10, 1, MOMENT), (1, 1000, 20 * MOMENT)] {
        for _ in 0..batches {
            queue.send_all(vec![Message::new("quick"); size]).await?;
            for _ in 0..size {
                consumer.receive().await?.done().await?;
            }
            assert!(timeout(pause, consumer.receive()).await.is_err());
        }

        queue.send_all(["slow"; 10]).await?;
        let slow = consumer.receive().await?;
        sleep(MOMENT).await;
        assert_eq!(queue.counts().await?.leased, 1, "after batches of {size}");

        slow.done().await?;
        queue.purge().await?;
    }
    Ok(())
}
