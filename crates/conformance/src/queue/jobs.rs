//! The promises of jobs. An engine without results must refuse them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use althing::jobs::{
    Failed, Finished, Halt, HaltOn, Job, Options, Phase, Results, Slots, Status, Task, Threshold,
};
use althing::queue::Feature;
use althing::queue::engine::LEASE_EXPIRED_REASON;
use althing::{Althing, Error, ErrorKind};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rustix::process::{Signal, getpid, kill_process};
use tokio::sync::{Notify, mpsc};
use tokio::time::sleep;

use super::Context;
use super::child::Report;
use crate::suite::does_not_apply;
use crate::{Deployment, Node};

/// The input that kills a worker in a child process.
const KILLER: u64 = u64::MAX;
/// The input that a worker in a child process holds for a second, on its first attempt.
const SLOW: u64 = u64::MAX - 1;

/// Returns the case's job. On an engine without jobs, it checks the refusal and ends the case.
async fn job<O>(context: &Context) -> Job<u64, O> {
    let job = context.connect().await.jobs(context.name);
    if context.supports(Feature::Results) {
        return job;
    }
    let refused = job.submit(stream::iter([1])).await.map_err(|error| error.kind());
    assert_eq!(refused, Err(ErrorKind::Unsupported));
    does_not_apply("the engine refuses jobs")
}

async fn submit<O>(
    job: &Job<u64, O>,
    options: Options<u64>,
    inputs: impl IntoIterator<Item = u64>,
) {
    let inputs = stream::iter(inputs.into_iter().map(Ok::<_, Error>));
    job.submit_with(&options, inputs).await.expect("the inputs are stored");
}

async fn collect<O>(results: Results<u64, O>) -> Vec<Finished<u64, O>> {
    results.try_collect().await.expect("the results are readable")
}

async fn status<O>(job: &Job<u64, O>) -> Status {
    job.status().await.expect("the engine works").expect("the job exists")
}

pub(super) async fn each_input_of_a_job_ends_as_one_result(context: Context) {
    let job = job::<u64>(&context).await;
    let double = async |task: Task<u64>| match task.input {
        700 => Err("unlucky".into()),
        input => Ok(2 * input),
    };
    let worker = async || {
        let job = context.connect().await.jobs(context.name);
        job.worker().slots(4).run(double).await.expect("the engine works");
    };
    // Workers and readers can start before the job exists. The inputs fill more than one page.
    let (in_order, as_they_come, ..) = tokio::join!(
        collect(job.results_in_order()),
        collect(job.results()),
        worker(),
        worker(),
        submit(&job, Options::default(), 0..1200),
    );
    let expected: Vec<_> = (0..1200).map(|it| (it, it, (it != 700).then_some(2 * it))).collect();
    let facts = |it: &Finished<u64, u64>| (it.index, it.input, it.output);
    assert!(in_order.iter().map(facts).eq(expected.iter().copied()));
    let mut unordered: Vec<_> = as_they_come.iter().map(facts).collect();
    unordered.sort_unstable();
    assert!(unordered == expected);
    let failed = collect(job.failed()).await;
    assert_eq!((failed.len(), failed[0].failure.as_deref()), (1, Some("unlucky")));

    assert_eq!(job.retry().await.expect("the job exists"), 1);
    assert_eq!(collect(job.results_so_far()).await.len(), 1199);
    job.worker().run(async |task| Ok(task.input)).await.expect("the engine works");
    assert_eq!(collect(job.results_in_order()).await[700].output, Some(700));
    assert!(status(&job).await.has_succeeded());
    let mut interrupted = job.results_in_order();
    interrupted.try_next().await.expect("the job exists");
    job.delete().await.expect("the job exists");
    let error = interrupted.try_collect::<Vec<_>>().await.expect_err("results are gone");
    assert!(error.message().contains("was deleted"), "{error}");
    assert_eq!(job.status().await.expect("the engine works"), None);
}

pub(super) async fn a_job_is_submitted_again_only_with_the_same_inputs(context: Context) {
    let job = job::<u64>(&context).await;
    let options = Options::default();
    let interrupted = (0..1500).map(Ok).chain([Err(Error::new(ErrorKind::Aborted, "interrupted"))]);
    job.submit_with(&options, stream::iter(interrupted)).await.expect_err("the inputs fail");
    assert_eq!(status(&job).await.phase, Phase::Submitting);
    for other in [1..2000, 0..999] {
        let refused = job.submit(stream::iter(other)).await.map_err(|error| error.kind());
        assert_eq!(refused, Err(ErrorKind::Input));
    }
    for (count, known) in [(1500, 0), (1500, 1500), (1600, 1500)] {
        let submitted = job.submit(stream::iter(0..count)).await.expect("the inputs match");
        assert_eq!(
            (submitted.total, submitted.known, status(&job).await.open),
            (count, known, count)
        );
    }
}

pub(super) async fn a_long_task_is_handed_back_on_a_stop_and_ends_on_a_cancel(context: Context) {
    let job = job::<()>(&context).await;
    let lease = context.renewed_lease();
    submit(&job, Options::default().lease(lease), [1]).await;
    let (starts, mut started) = mpsc::unbounded_channel();
    let forever = move |task: Task<u64>| {
        let starts = starts.clone();
        async move {
            starts.send(task.attempt).expect("the case listens");
            std::future::pending().await
        }
    };
    let stop = Notify::new();
    let second = async {
        assert_eq!(started.recv().await, Some(1));
        let directing = async {
            sleep(2 * lease).await;
            assert!(started.is_empty(), "the lease is renewed");
            stop.notify_one();
            assert_eq!(started.recv().await, Some(1), "an expired lease would count as an attempt");
            job.cancel().await
        };
        tokio::try_join!(job.worker().run(forever.clone()), directing)
    };
    let first = job.worker().run_until(stop.notified(), forever.clone());
    tokio::try_join!(first, second).expect("both workers end");
    let status = status(&job).await;
    assert_eq!((status.phase, status.cancelled, status.running), (Phase::Cancelled, 1, 0));
    assert!(collect(job.results_in_order()).await.is_empty());
}

pub(super) async fn only_the_input_that_kills_workers_is_set_aside(context: Context) {
    let job = job::<u64>(&context).await;
    if !context.has_processes {
        does_not_apply("the engine serves one process");
    }
    let inputs = (0..60).map(|it| if it == 30 { KILLER } else { it });
    submit(&job, Options::default().lease(context.short_lease()), inputs).await;
    let report = Report::new();
    while status(&job).await.phase != Phase::Finished {
        let mut worker = report.spawn("work", &context);
        while worker.try_wait().expect("it is a child").is_none() {
            sleep(Duration::from_millis(20)).await;
        }
    }
    let failed = collect(job.failed()).await;
    let failed: Vec<_> =
        failed.iter().map(|it| (it.input, it.attempts, it.failure.as_deref())).collect();
    assert_eq!(failed, [(KILLER, 3, Some(LEASE_EXPIRED_REASON))]);
    assert_eq!(status(&job).await.done, 59);
}

pub(super) async fn a_job_without_all_results_has_not_succeeded(context: Context) {
    let job = job::<u64>(&context).await;
    let althing = context.connect().await;
    for is_deleted in [false, true] {
        submit(&job, Options::default(), 0..3).await;
        let queue = althing.queue(&format!("job.{}.{:08x}.0", context.name, status(&job).await.id));
        let removed = if is_deleted { queue.delete().await } else { queue.purge().await.map(drop) };
        removed.expect("the tasks are gone");
        submit(&job, Options::default(), 0..4).await;
        job.worker().run(async |task| Ok(task.input)).await.expect("the engine works");
        let status = status(&job).await;
        assert_eq!((status.done, status.missing(), status.has_succeeded()), (1, 3, false));
        for results in [job.results(), job.results_in_order()] {
            let error = results.try_collect::<Vec<_>>().await.expect_err("results are missing");
            assert!(error.message().contains("3 of its 4 inputs"), "{error}");
        }
        let next = althing.jobs::<u64, u64>("after_missing_results");
        submit(&next, Options::default().after(context.name), [1]).await;
        next.worker().run(async |task| Ok(task.input)).await.expect_err("it must not start");
        job.delete().await.expect("the job exists");
    }
}

pub(super) async fn a_continued_job_repeats_nothing_after_its_retention(context: Context) {
    let job = job::<u64>(&context).await;
    let sticky = Options::default().sticky(|input: &u64| (input % 3).to_string().into());
    for options in [Options::default(), sticky] {
        let options = options.retention(Duration::from_millis(1));
        let endless = stream::iter((0..6).map(Ok::<_, Error>)).chain(stream::pending());
        let all_done = async {
            while job.status().await.expect("the engine works").is_none_or(|it| it.done < 6) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            ended = job.submit_with(&options, endless) => panic!("{ended:?}"),
            ended = job.worker().run_until(all_done, async |task| Ok(task.input)) => {
                ended.expect("the engine works");
            }
        }
        sleep(Duration::from_millis(50)).await;
        submit(&job, options, 0..8).await;
        job.worker().run(async |task| Ok(task.input)).await.expect("the engine works");
        let status = status(&job).await;
        assert_eq!((status.done, status.total, status.has_succeeded()), (8, Some(8), true));
        // The engine may not have deleted the results yet.
        match job.results_in_order().try_collect::<Vec<_>>().await {
            Ok(results) => assert!(results.iter().map(|it| it.input).eq(0..8)),
            Err(error) => assert!(error.message().contains("expired"), "{error}"),
        }
        job.delete().await.expect("the job exists");
    }
}

pub(super) async fn a_halt_sees_every_failure(context: Context) {
    let job = job::<u64>(&context).await;
    if !context.has_processes {
        does_not_apply("the engine serves one process");
    }
    let options = |threshold| {
        let halt = Halt { on: HaltOn::Failure, threshold, is_immediate: true };
        Options::default().lease(context.short_lease()).halt(halt)
    };
    // Only a halt ends this worker.
    let work = async || {
        let handler = async |task: Task<u64>| match task.input {
            0 => Err("it fails".into()),
            _ => std::future::pending().await,
        };
        job.worker().slots(2).run(handler).await.expect("the engine works");
        assert_eq!(status(&job).await.failed, 1);
    };

    // The failure comes before the end of the inputs, which a share needs.
    let last = stream::once(async {
        while status(&job).await.failed == 0 {
            sleep(Duration::from_millis(20)).await;
        }
        1
    });
    let share = options(Threshold::Percent(50));
    let inputs = stream::iter([0]).chain(last);
    let (submitted, ()) = tokio::join!(job.submit_with(&share, inputs.map(Ok::<_, Error>)), work());
    submitted.expect("the inputs are stored");
    // A job that continues does not halt for the same failure again.
    submit(&job, share, [0, 1]).await;
    job.worker().run(async |task| Ok(task.input)).await.expect("the engine works");
    assert_eq!(status(&job).await.done, 1);
    job.delete().await.expect("the job exists");

    // No worker stores the failure of an input that kills it.
    submit(&job, options(Threshold::Count(1)), [KILLER]).await;
    let report = Report::new();
    for _ in 0..3 {
        let mut worker = report.spawn("work", &context);
        while worker.try_wait().expect("it is a child").is_none() {
            sleep(Duration::from_millis(20)).await;
        }
    }
    submit(&job, options(Threshold::Count(1)), [KILLER, 1]).await;
    work().await;
}

pub(super) async fn a_worker_that_drains_or_hands_back_leaves_the_rest_to_others(context: Context) {
    let job = job::<u32>(&context).await;
    submit(&job, Options::default(), 0..5).await;
    let slots = Slots::from(1);
    let draining = job.worker().slots(slots.clone()).run(move |task| {
        slots.drain();
        async move {
            sleep(Duration::from_millis(50)).await;
            Ok(task.attempt)
        }
    });
    draining.await.expect("the engine works");
    let unfit = job.worker().run(async |_| Err(Failed::hand_back("no GPU"))).await;
    let error = unfit.expect_err("the worker leaves");
    assert_eq!((error.kind(), error.message()), (ErrorKind::Unsupported, "no GPU"));
    let Status { done, failed, open, .. } = status(&job).await;
    assert_eq!((done, failed, open), (1, 0, 4));
    job.worker().run(async |task| Ok(task.attempt)).await.expect("the engine works");
    assert!(collect(job.results_in_order()).await.iter().map(|it| it.output).eq([Some(1); 5]));
}

pub(super) async fn a_stopping_task_can_clean_up(context: Context) {
    let job = job::<()>(&context).await;
    submit(&job, Options::default(), [1]).await;
    let (steps, mut seen) = mpsc::unbounded_channel();
    let handler = move |task: Task<u64>| {
        let steps = steps.clone();
        async move {
            steps.send("started")?;
            task.stopping().await;
            sleep(Duration::from_millis(50)).await;
            steps.send("cleaned up")?;
            Err(Failed::hand_back("stopped"))
        }
    };
    let stop = async { assert_eq!(seen.recv().await, Some("started")) };
    let worker = job.worker().grace(Duration::from_secs(3600));
    worker.run_until(stop, handler).await.expect("a stop is no error");
    assert_eq!((seen.recv().await, status(&job).await.open), (Some("cleaned up"), 1));
}

pub(super) async fn an_attachment_is_read_whole_until_its_job_is_deleted(context: Context) {
    let job = job::<()>(&context).await;
    submit(&job, Options::default(), [1]).await;
    let content: Vec<u8> = (0..1_300_000_u32).map(|it| (it % 251) as u8).collect();
    let attach = async |bytes: &[u8]| job.attach(bytes, bytes.len() as u64).await.expect("stored");
    let (first, second) = tokio::join!(attach(&content), attach(&content[7..]));
    assert!(job.read_attachment(first).try_concat().await.expect("readable") == content);
    assert!(job.read_attachment(second).try_concat().await.expect("readable") == content[7..]);
    let too_large = job.limits().await.expect("the engine works").attachment_bytes + 1;
    for bytes in [too_large, 2_000_000] {
        let refused = job.attach(&content[..], bytes).await.map_err(|error| error.kind());
        assert_eq!(refused, Err(ErrorKind::Input));
    }
    job.cancel().await.expect("the job exists");
    let late = job.attach(&content[..], 9).await.map_err(|error| error.kind());
    assert_eq!(late, Err(ErrorKind::Aborted));
    job.delete().await.expect("the job exists");
    let gone = job.read_attachment(first).try_concat().await.map_err(|error| error.kind());
    let kv = context.connect().await.kv();
    let prefix = format!("althing/job-parts/{}/", context.name);
    assert_eq!((gone, kv.list(&prefix).await.expect("listed").len()), (Err(ErrorKind::Aborted), 0));
}

pub(super) async fn an_endless_submission_is_accepted_once_its_inputs_match(context: Context) {
    let job = job::<u64>(&context).await;
    submit(&job, Options::default(), 0..2).await;
    let (accept, mut accepted) = mpsc::unbounded_channel();
    let options =
        Options::default().on_accepted(move || accept.send(()).expect("the case listens"));
    let endless = |inputs| stream::iter(inputs).map(Ok::<_, Error>).chain(stream::pending());
    job.submit_with(&options, endless(5..9)).await.expect_err("the inputs differ");
    assert!(accepted.is_empty());
    tokio::select! {
        ended = job.submit_with(&options, endless(0..2)) => panic!("{ended:?}"),
        _ = accepted.recv() => assert_eq!(status(&job).await.phase, Phase::Submitting),
    }
}

pub(super) async fn sticky_keys_stay_on_one_machine(context: Context) {
    let job = job::<String>(&context).await;
    let options = Options::default().sticky(|input: &u64| (input % 20).to_string().into());
    let (inputs, to_submit) = mpsc::unbounded_channel();
    let to_submit =
        stream::unfold(to_submit, async |mut it| Some((Ok::<_, Error>(it.recv().await?), it)));
    let worker = |machine: &'static str| {
        job.worker().slots(4).machine(machine).run(move |_| async move { Ok(machine.to_owned()) })
    };
    let feed = async {
        let workers = context.connect().await.group(&format!("althing/jobs/{}", context.name));
        while workers.members().await?.len() < 2 {
            sleep(Duration::from_millis(20)).await;
        }
        // Each worker learns of the other with its next check.
        sleep(2 * context.short_lease()).await;
        (0..200).for_each(move |input| inputs.send(input).expect("the submission runs"));
        Ok(())
    };
    let submit = job.submit_with(&options, to_submit);
    tokio::try_join!(submit, worker("a"), worker("b"), feed).expect("the job finishes");
    let results = collect(job.results_in_order()).await;
    let mut machines = BTreeMap::new();
    assert!(results.iter().map(|it| it.input).eq(0..200));
    for Finished { input, output, .. } in results {
        assert_eq!(*machines.entry(input % 20).or_insert_with(|| output.clone()), output);
    }
    assert_eq!(BTreeSet::from_iter(machines.into_values()).len(), 2, "both machines get keys");
}

/// Stops one worker while it holds a task, kills another one twice, and restarts the server.
pub(super) async fn a_job_survives_dead_workers_and_a_server_restart(
    context: Context,
    servers: &mut Deployment,
) {
    const COUNT: u64 = 1500;
    let job = job::<u64>(&context).await;
    if !context.has_processes {
        does_not_apply("the engine serves one process");
    }
    let options = || Options::default().lease(context.short_lease());
    submit(&job, options(), [SLOW]).await;
    let report = Report::new();
    let stopped = report.spawn("work", &context);
    report.wait_for("slow", 1).await;
    stopped.signal(Signal::STOP);
    submit(&job, options(), [SLOW].into_iter().chain(1..COUNT)).await;
    for _ in 0..2 {
        let _killed_on_drop = report.spawn("work", &context);
        report.wait_for("ran", report.lines("ran").len() + 100).await;
    }
    let _worker = report.spawn("work", &context);
    let restart = async {
        report.wait_for("ran", report.lines("ran").len() + 100).await;
        servers.nodes().iter_mut().for_each(Node::kill);
        servers.nodes().iter_mut().for_each(Node::start);
        report.wait_for("slow", 2).await;
        stopped.signal(Signal::CONT);
    };
    let (results, ()) = tokio::join!(collect(job.results_in_order()), restart);
    assert!(results.iter().map(|it| it.index).eq(0..COUNT));
    // A result is the token of its attempt, so the stopped worker's would be the first one.
    let first_token: u64 = report.wait_for("slow", 1).await.parse().expect("a token");
    assert!(results[0].attempts > 1 && results[0].output > Some(first_token));
    let status = status(&job).await;
    assert_eq!(status.done + status.failed, COUNT);
    let is_crash_limit =
        |it: &Finished<u64, u64>| it.failure.as_deref() == Some(LEASE_EXPIRED_REASON);
    assert!(results.iter().all(|it| it.failure.is_none() || is_crash_limit(it)));
}

/// Runs tasks until the job has stopped. Each result is the token of its attempt.
pub(super) async fn work_in_child(althing: &Althing, name: &str, report: File) {
    let report = Arc::new(report);
    let handler = move |task: Task<u64>| {
        let report = report.clone();
        async move {
            let token = task.token.number();
            let word = if task.input == SLOW { "slow" } else { "ran" };
            (&*report).write_all(format!("{word} {token}\n").as_bytes())?;
            match (task.input, task.attempt) {
                (KILLER, _) => kill_process(getpid(), Signal::KILL)?,
                // The worker is stopped meanwhile, and this ends as soon as it continues.
                (SLOW, 1) => sleep(Duration::from_secs(1)).await,
                _ => sleep(Duration::from_millis(5)).await,
            }
            Ok(token)
        }
    };
    althing.jobs(name).worker().slots(4).run(handler).await.expect("the engine works");
}
