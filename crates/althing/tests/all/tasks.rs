//! The records, flows and handlers of tasks. `crates/world` has them under faults.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use althing::queue::{Message, Policy, Stage};
use althing::tasks::{DeadTask, Flow, Handlers, State, Submitted, Task, Tasks};
use althing::work::{Attempt, Failure, Worker};
use althing::{Althing, Error, ErrorKind, Page};
use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{advance, sleep};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

type Log = Arc<Mutex<Vec<String>>>;

/// Returns its value, or does what that says.
#[derive(Serialize, Deserialize)]
struct Echo {
    value: Value,
}

impl Task for Echo {
    const NAME: &str = "echo";
}

#[derive(Serialize, Deserialize)]
struct Add {
    number: u64,
    other: u64,
}

impl Task for Add {
    const NAME: &str = "add";
}

fn echo(value: impl Into<Value>) -> Echo {
    Echo { value: value.into() }
}

async fn run_echo(Echo { value }: Echo, log: Log, attempt: Attempt) -> anyhow::Result<Value> {
    log.lock()
        .expect("no holder panics")
        .push(value.as_str().unwrap_or("?").chars().take(60).collect());
    match value.as_str() {
        Some("slow") => {
            attempt.set_progress(&50)?;
            sleep(10 * SECOND).await;
        }
        Some("reject") => Err(Failure::reject("no card").into_error()).context("cannot charge")?,
        Some("panic") => panic!("a bug"),
        _ => {}
    }
    Ok(value)
}

struct Site {
    althing: Althing,
    tasks: Tasks,
    /// The values that `echo` has got, and the deaths.
    log: Log,
}

impl Site {
    fn new() -> Self {
        let althing = Althing::in_memory();
        Self { tasks: althing.tasks("work"), althing, log: Log::default() }
    }

    fn handlers(&self) -> Handlers<Log> {
        let log = self.log.clone();
        let mourn = move |DeadTask { task, failure, .. }| {
            log.lock().expect("no holder panics").push(format!("{task} is dead: {failure}"));
            async {}
        };
        let add = async |task: Add| Ok::<_, Failure>(task.number + task.other);
        let handlers = self.tasks.handlers(self.log.clone()).on(run_echo).on(add).on_dead(mourn);
        handlers.consumer(|consumer| consumer.attempts(2).lease(SECOND))
    }

    async fn work(&self) -> Vec<String> {
        self.handlers().until_idle(3 * SECOND).run(Worker::new(1)).await.expect("it runs");
        std::mem::take(&mut self.log.lock().expect("no holder panics"))
    }

    async fn submit(&self, id: &str, value: &str) -> Submitted {
        self.tasks.send(&echo(value)).id(id).submit(HOUR).await.expect("it is stored")
    }

    /// Claims the next message, and never ends that attempt.
    async fn crash(&self) {
        let queues = self.althing.engine().queues().await.expect("it has queues");
        let settings = althing::queue::engine::ConsumerSettings {
            lease: SECOND,
            attempts_max: 9,
            prefetch_max: 1,
            retention: HOUR,
        };
        let group = "work".parse().expect("a name");
        let consumer = queues.subscribe(&group, &settings).await.expect("it starts");
        assert_eq!(consumer.claim(1, Duration::ZERO).await.expect("a claim").len(), 1);
        sleep(2 * SECOND).await;
    }

    async fn keys(&self, prefix: &str) -> usize {
        self.althing.kv().list_keys(&Page::new(prefix, 1000)).await.expect("they are listed").len()
    }
}

async fn state(submitted: &Submitted) -> State {
    submitted.status().await.expect("it is read").state
}

#[tokio::test(start_paused = true)]
async fn a_record_follows_its_task_until_it_expires() -> Result<(), Error> {
    let site = Site::new();
    let sent = site.tasks.send(&echo("slow")).submit(HOUR).await?;
    let found = site.tasks.submitted::<Echo>(sent.id());
    assert_eq!(state(&found).await, State::Waiting);

    tokio::spawn(site.handlers().run(Worker::new(1)));
    sleep(2 * SECOND).await;
    let status = found.status().await?;
    assert_eq!((status.state, status.progress()?), (State::Running, Some(50)));
    assert_eq!(found.result::<String>().await?, "slow");
    assert!(!sent.cancel().await?);

    sleep(HOUR).await;
    assert_eq!(
        sent.result::<String>().await.map_err(|error| error.kind()),
        Err(ErrorKind::Unknown)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn whatever_ends_a_message_ends_its_record() -> Result<(), Error> {
    let site = Site::new();
    let queue = site.tasks.queue();
    let purged = site.submit("purged", "").await;
    queue.purge().await?;
    let crashed = site.submit("crashed", "crashed").await;
    site.crash().await;
    site.crash().await;

    let cancelled = site.submit("cancelled", "").await;
    queue.cancel("cancelled").await?;
    let expired = site.tasks.send(&echo("")).expires_in(Duration::ZERO).submit(HOUR).await?;
    let replaced = site.tasks.send(&echo("")).replacing("page").submit(HOUR).await?;
    site.tasks.send(&echo("newer")).replacing("page").await?;
    let rejected = site.submit("rejected", "reject").await;
    let panicked = site.submit("panicked", "panic").await;

    let mut deaths = site.work().await;
    deaths.retain(|line| line.contains("is dead"));
    let expected = [
        "echo is dead: the consumer crashed or lost its lease on the last attempt",
        "echo is dead: cannot charge: no card",
        "echo is dead: the handler panicked: a bug",
    ];
    assert_eq!(deaths, expected);

    // The records do not rest on the dead messages.
    queue.purge_dead().await?;
    for (state, submissions) in [
        (State::Cancelled, vec![purged, cancelled, replaced]),
        (State::Expired, vec![expired]),
        (State::Failed, vec![crashed, rejected, panicked]),
    ] {
        for submitted in submissions {
            assert_eq!(submitted.wait().await?.state, state, "{}", submitted.id());
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_submission_with_a_former_id_never_has_the_former_result() -> Result<(), Error> {
    let site = Site::new();
    let work = || {
        site.handlers().consumer(|consumer| consumer.retention(Duration::ZERO)).until_idle(SECOND)
    };
    let january = site.submit("report", "January").await;
    let duplicate = site.submit("report", "dropped").await;
    work().run(Worker::new(1)).await?;

    let february = site.submit("report", "February").await;
    assert!(!january.cancel().await?);
    site.tasks.queue().purge().await?;
    assert_eq!(state(&site.tasks.submitted::<Echo>("report")).await, State::Cancelled);

    site.submit("report", "March").await;
    work().run(Worker::new(1)).await?;
    assert_eq!(site.tasks.submitted::<Echo>("report").result::<String>().await?, "March");
    assert_eq!(duplicate.result::<String>().await?, "January");
    assert_eq!(state(&february).await, State::Cancelled);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_task_gets_the_retry_that_it_was_promised_under_a_higher_limit() -> Result<(), Error> {
    let site = Site::new();
    let submitted = site.submit("late", "at last").await;
    let consumer = site.tasks.queue().consumer().start().await?;
    for _ in 0..3 {
        consumer.receive().await?.retry_after(Duration::ZERO, "busy").await?;
    }
    consumer.close().await;

    assert_eq!(site.work().await, ["at last"]);
    assert_eq!(state(&submitted).await, State::Done);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_flow_passes_on_results_that_fit_no_message_and_leaves_only_its_own() -> Result<(), Error>
{
    let site = Site::new();
    let page = "x".repeat(400_000);
    let pages = Flow::group((0..4).map(|_| site.tasks.call(&echo(&*page))));
    let sums = Flow::group([1, 2].map(|other| site.tasks.step::<Add>().with("other", &other)));
    let sums = site.tasks.call(&Add { number: 1, other: 2 }).then(sums);
    let members = [pages.then(site.tasks.step::<Echo>()), sums, Flow::group::<Flow>([])];

    let flow = Flow::group(members).id("nightly").keep_result(HOUR);
    flow.clone().submit(&site.althing).await?;
    site.work().await;
    flow.submit(&site.althing).await?;

    let result: Value = site.tasks.flow("nightly").result().await?;
    assert!(result == json!([[page, page, page, page], [4, 5], []]));
    assert_eq!(site.tasks.queue().counts().await?.sent, 8);
    assert_eq!(site.keys("althing/task-plans/").await, 0);

    sleep(2 * HOUR).await;
    let status = site.tasks.flow("nightly").status().await?;
    assert_eq!((status.state, site.keys("althing/task-values/").await), (State::Done, 0));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_dead_step_calls_back_and_its_replay_continues_the_flow() -> Result<(), Error> {
    let site = Site::new();
    let flow = site.tasks.call(&echo("first")).then(site.tasks.call(&echo("second")));
    let submitted = flow.on_failure(site.tasks.step::<Echo>()).submit(&site.althing).await?;
    site.crash().await;
    site.crash().await;

    let reason = "`echo`: the consumer crashed or lost its lease on the last a";
    assert_eq!(site.work().await[1..], [reason]);
    assert_eq!(state(&submitted).await, State::Failed);

    site.tasks.queue().replay().await?;
    assert_eq!(state(&submitted).await, State::Running, "the flow has begun");
    assert_eq!(site.work().await, ["first", "second"]);
    assert_eq!(state(&submitted).await, State::Done);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_members_of_a_group_all_report_progress_and_none_fails() -> Result<(), Error> {
    const MEMBERS: u32 = 300;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let althing = Althing::connect(&format!("sqlite:{}/db", folder.path().display())).await?;
    let tasks = althing.tasks("work");
    let members = Flow::group((0..MEMBERS).map(|number| tasks.call(&echo(number))));
    members.id("all").keep_result(HOUR).submit(&althing).await?;

    let all_run = Arc::new(tokio::sync::Barrier::new(MEMBERS as usize));
    let report = async |Echo { value }, all_run: Arc<tokio::sync::Barrier>, attempt: Attempt| {
        all_run.wait().await;
        attempt.set_progress(&value).map(|()| value)
    };
    tokio::spawn(tasks.handlers(all_run).on(report).run(Worker::new(MEMBERS)));

    assert_eq!(tasks.flow("all").result::<Vec<u32>>().await?, Vec::from_iter(0..MEMBERS));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_flow_leaves_no_step_and_no_plan() -> Result<(), Error> {
    let site = Site::new();
    let members = Flow::group(["slow", "unstarted"].map(|value| site.tasks.call(&echo(value))));
    members.then(site.tasks.step::<Echo>()).id("import").submit(&site.althing).await?;

    let cancel = async {
        sleep(SECOND).await;
        site.tasks.flow("import").cancel().await
    };
    let (started, has_deleted) = tokio::join!(site.work(), cancel);
    assert_eq!((started, has_deleted?), (vec!["slow".to_owned()], true));
    assert_eq!(state(&site.tasks.flow("import")).await, State::Cancelled);
    assert_eq!(site.keys("althing/task-plans/").await, 0);
    assert!(!site.tasks.flow("other").cancel().await?);

    // Its ID is free, and so is that of a failed flow once that is cancelled.
    for (value, state_after_work) in [("reject", State::Failed), ("mended", State::Done)] {
        let flow =
            Flow::from(site.tasks.call(&echo(value))).id("import").submit(&site.althing).await?;
        assert_eq!(site.work().await[0], value);
        assert_eq!(state(&site.tasks.flow("import")).await, state_after_work);
        assert_eq!(flow.cancel().await?, state_after_work == State::Failed);
    }
    assert_eq!(site.tasks.queue().counts().await?.dead, 0);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_second_flow_follows_the_first_for_all_of_its_retention() -> Result<(), Error> {
    let site = Site::new();
    let flow = || Flow::from(site.tasks.call(&echo("bill"))).id("march").retention(100 * HOUR);
    flow().submit(&site.althing).await?;
    assert_eq!(site.work().await, ["bill"]);

    advance(99 * HOUR).await;
    let second = flow().submit(&site.althing).await?;
    assert_eq!((site.work().await.len(), state(&second).await), (0, State::Done));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_flow_that_cannot_run_is_refused_before_its_first_step() {
    let site = Site::new();
    let first = || site.tasks.call(&echo(1));
    for (flow, fault) in [
        (Flow::group::<Flow>([]), "no step"),
        (site.tasks.step::<Echo>().into(), "gets no result"),
        (first().then(site.tasks.call(&echo("x".repeat(2 << 20)))), "the limit is"),
        (first().then(site.althing.tasks("a/b").call(&echo(1))), "a/b"),
        (first().then(Flow::from(first()).keep_result(HOUR)), "of its own"),
    ] {
        let error = flow.submit(&site.althing).await.expect_err(fault);
        assert!(error.kind() == ErrorKind::Input && error.message().contains(fault), "{error}");
    }
    assert_eq!(site.keys("").await, 0);
}

/// The messages and keys are those that Python's release 0.2.0 has written.
#[tokio::test(start_paused = true)]
async fn a_flow_of_the_last_release_finishes_and_its_results_are_read() -> Result<(), Error> {
    let site = Site::new();
    let options = json!({ "key": null, "headers": {}, "delay": 0, "expires": null });
    let callback = json!({
        "task": "echo", "queue": "work", "arguments": "[[],{}]", "takes_input": true,
        "options": options,
    });
    let after = json!({ "id": "run", "rest": [callback], "keep": 60 });
    let sequel = json!({ "id": "run.1.4", "rest": [], "keep": null, "group": [after, 4, 5] });
    let last_member = json!({ "task": "add", "args": [4, 1], "kwargs": {}, "sequel": sequel });
    site.tasks.queue().send(Message::new(last_member.to_string()).id("run.1.4.0")).await?;

    let kv = site.althing.kv();
    kv.put("althing/task-flows/weekly", "run").await?;
    kv.put("althing/task-groups/run.1", "f").await?;
    let parts =
        ["1", r#"{"$value":"2.0","$types":{"type":"Decimal"}}"#, r#"{"b":1,"a":2}"#, "null"];
    for (index, part) in parts.into_iter().enumerate() {
        kv.put(&format!("althing/task-groups/run.1/{index:08}"), part).await?;
    }
    kv.put("althing/task-results/add/old", r#"{"reason":"`add`: KeyError","traceback":""}"#)
        .await?;

    site.work().await;
    let result: Value = site.tasks.flow("weekly").result().await?;
    assert_eq!(result, json!([1, "2.0", { "a": 2, "b": 1 }, null, 5]));
    assert_eq!(site.keys("althing/task-groups/").await, 1);

    let error =
        site.tasks.submitted::<Add>("old").result::<u64>().await.expect_err("it has failed");
    assert_eq!(error.message(), "`add`: KeyError");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_task_waits_for_a_worker_that_knows_all_its_parts() -> Result<(), Error> {
    #[derive(Serialize, Deserialize)]
    struct NewerEcho {
        value: Value,
        volume: u8,
    }

    impl Task for NewerEcho {
        const NAME: &str = "echo";
        const VERSION: u32 = 2;
    }

    let site = Site::new();
    let queue = site.tasks.queue();
    site.tasks.send(&NewerEcho { value: "loud".into(), volume: 9 }).await?;
    queue.send(r#"{"task":"echo","args":["odd"],"kwargs":{},"orbit":1}"#).await?;
    queue.set_policy(Policy::default().attempts(1)).await?;
    assert_eq!(site.work().await, [""; 0]);

    let waiting = queue.peek_page(Stage::Delayed, None, 9).await?;
    let reasons = waiting.iter().filter_map(|peeked| peeked.attempt.as_ref()?.error.as_deref());
    let expected = [
        "the worker has no task `echo` in version 2",
        "the worker has no task `echo` with this part: unknown field `orbit`",
    ];
    assert_eq!(Vec::from_iter(reasons), expected);

    let newer = site.tasks.handlers(()).on(async |_: NewerEcho| anyhow::Ok(()));
    newer.until_idle(4 * SECOND).run(Worker::new(1)).await?;
    assert_eq!(queue.counts().await?.done, 1);
    Ok(())
}

#[test]
fn a_value_that_would_arrive_as_another_is_refused() {
    #[derive(Serialize, Deserialize)]
    struct Patch {
        phone: Option<Option<u64>>,
    }

    impl Task for Patch {
        const NAME: &str = "patch";
    }

    let is_sent = |phone| Patch { phone }.to_message().is_ok();
    assert_eq!([None, Some(None), Some(Some(1234))].map(is_sent), [true, false, true]);
}

#[tokio::test]
async fn a_test_calls_a_handler_itself() {
    let attempt = Attempt::for_test("").numbered(3, 3);
    assert!(attempt.is_last() && attempt.is_held());

    let error =
        run_echo(echo("reject"), Log::default(), attempt).await.expect_err("it is rejected");
    assert!(Failure::from(error).is_rejection());

    let cause = std::io::Error::other("the disk is full");
    let failure = Failure::reject_error(Error::new(ErrorKind::Server, "no").with_source(cause));
    assert_eq!((failure.is_rejection(), &*failure.to_string()), (true, "no: the disk is full"));
}
