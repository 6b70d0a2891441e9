//! The settings of a step, its result, and tasks as steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use althing::Althing;
use althing::services::{Action, Coordinator, Operation, Plan, Repair};
use althing::tasks::Task;
use althing::transaction::Barrier;
use althing::work::{Attempt, Failure, Worker};
use althing_testbed::free_port;
use serde_json::json;
use serde_json::value::RawValue;
use tokio::net::TcpListener;

use super::{BRIEF, Service, ends, fails_with, plan, running, until};

#[derive(serde::Serialize, serde::Deserialize)]
struct Charge {
    cents: u32,
}

impl Task for Charge {
    const NAME: &str = "bank.charge";
}

/// Fails more often than its queue would allow, and then refuses large sums.
async fn charge(task: Charge, calls: Arc<AtomicU32>, attempt: Attempt) -> Result<(), Failure> {
    Barrier::of(&attempt)?;
    assert!(!attempt.message().headers.contains_key("authorization"));
    match (calls.fetch_add(1, Ordering::Relaxed), task.cents) {
        (..7, _) => Err(Failure::retry("the bank is closed")),
        (_, 100..) => Err(Failure::reject("too much")),
        (_, cents) => Ok(attempt.set_result(&[cents])?),
    }
}

#[tokio::test]
async fn a_task_is_retried_and_refuses_as_a_service_does() {
    let service = Service::start().await;
    let althing = Althing::in_memory();
    let coordinator = running(&althing);
    let calls = Arc::<AtomicU32>::default();
    tokio::spawn(althing.tasks("bank").handlers(calls.clone()).handle(charge).run(Worker::new(2)));
    for (id, cents) in [("cheap", 30), ("costly", 500)] {
        let charge = Action::task("bank", &Charge { cents }).backoff(BRIEF, BRIEF);
        let steps = [service.step("take"), charge, service.step("ship").input("paid", 1)];
        coordinator.start(id, plan(steps).header("authorization", "a")).await.expect("it is valid");
    }
    assert_eq!(ends(&coordinator, "cheap", "done").await.transaction.results[&1], json!([30]));
    service.receives(r#"{"paid":[30]}"#).await;
    let refused = ends(&coordinator, "costly", "undone").await;
    assert_eq!(refused.transaction.reason.as_deref(), Some("too much"));
    assert_eq!((calls.load(Ordering::Relaxed), service.calls_to("undo").len()), (9, 1));
}

#[tokio::test]
async fn a_task_without_a_worker_waits_once_and_is_withdrawn() {
    let althing = Althing::in_memory();
    let coordinator = running(&althing);
    let counts = async |queue| althing.queue(queue).counts().await.expect("a response");
    let step = Action::new("task:typo/ship").timeout(BRIEF).backoff(BRIEF, BRIEF);
    coordinator.start("a", plan([step])).await.expect("it is valid");
    fails_with(&coordinator, "a", "no worker has finished").await;
    until("more attempts", async || counts("typo").await.duplicates > 2).await;
    assert_eq!(counts("typo").await.ready, 1);
    coordinator
        .repair("a", &Repair::move_service("task:typo", "task:post"))
        .await
        .expect("it fits");
    until("the new queue", async || counts("post").await.ready == 1).await;
    assert_eq!(counts("typo").await.ready, 0);
    coordinator.cancel("a").await.expect("it has not ended");
    until("no late task", async || counts("post").await.ready == 0).await;
    let undone = ends(&coordinator, "a", "undone").await;
    assert_eq!(undone.transaction.work.branch_states(), [("unknown", "task:post/ship")]);
}

#[tokio::test]
async fn a_repair_withdraws_a_task_without_a_coordinator_and_names_one_that_runs() {
    let althing = Althing::in_memory();
    let client = Coordinator::new(&althing);
    let worker = Worker::new(4);
    let queues = ["waits", "runs"].map(|id| althing.queue(id));
    let send = async {
        for (id, queue) in ["waits", "runs"].iter().zip(&queues) {
            client
                .start(id, plan([Action::new(format!("task:{id}/a"))]))
                .await
                .expect("it is valid");
            until(id, async || queue.counts().await.expect("a response").ready == 1).await;
        }
        worker.stop();
    };
    tokio::join!(client.run_on(worker.clone(), Duration::MAX), send);
    let consumer = queues[1].consumer().start().await.expect("it starts");
    let _running = consumer.receive().await.expect("the task");

    let settle = Repair::settle(Operation::Do, 0, "in cash", None);
    for (id, unanswered) in [("waits", &[][..]), ("runs", &[(Operation::Do, 0)])] {
        let repaired = client.repair_and_report(id, &settle).await.expect("it is due");
        let counts = althing.queue(id).counts().await.expect("a response");
        assert_eq!((&repaired.unanswered[..], counts.ready + counts.leased), (unanswered, 0));
    }
}

#[tokio::test]
async fn a_repair_names_a_call_whose_connection_has_broken() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let breaking = listener.local_addr().expect("a local address").port();
    tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            let _ = connection.readable().await;
        }
    });

    let coordinator = running(&Althing::in_memory());
    let settle = Repair::settle(Operation::Do, 0, "in cash", None);
    let pause = Duration::from_secs(3600);
    for (id, port, unanswered) in [("broken", breaking, 1), ("closed", free_port(), 0)] {
        let step = Action::new(format!("http://127.0.0.1:{port}/")).backoff(pause, pause);
        coordinator.start(id, plan([step])).await.expect("it is valid");
        fails_with(&coordinator, id, "").await;
        let repaired = coordinator.repair_and_report(id, &settle).await.expect("it is due");
        assert_eq!(repaired.unanswered.len(), unanswered, "{id}");
    }
}

#[tokio::test]
async fn limits_and_cancelling_undo_a_step_that_does_not_answer() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let endless = || service.step("hang").timeout(Duration::from_secs(9000));
    let down = service.step("down").attempts(3).backoff(BRIEF, BRIEF);
    for (id, saga, reason) in [
        ("attempts", plan([down]), "step 0 has failed in attempt 3: HTTP status 503"),
        ("timeout", plan([endless().timeout(BRIEF).attempts(1)]), "no answer within 20ms"),
        ("deadline", plan([endless()]).undo_after(Duration::from_secs(1)), "deadline"),
        ("sibling", plan([endless(), service.step("refuse").after([])]), "no funds"),
        ("cancel", plan([endless().body(&7)]), "cancelled"),
    ] {
        coordinator.start(id, saga).await.expect("it is valid");
        if id == "cancel" {
            service.receives("7").await;
            coordinator.cancel(id).await.expect("it has not ended");
        }
        let found = ends(&coordinator, id, "undone").await.transaction.reason.expect("a reason");
        assert!(found.contains(reason), "{found}");
    }
    assert_eq!(service.calls_to("down").len(), 3);

    // An undo has the timeout of its step, so a slow machine repeats the brief one.
    let (brief, others): (Vec<_>, Vec<_>) = service.calls_to("undo").into_iter().partition(|it| {
        it.headers["althing-transaction"].to_str().expect("text").contains("timeout")
    });
    assert!(!brief.is_empty());
    assert_eq!(others.len(), 5);
}

#[tokio::test]
async fn a_result_arrives_exactly_and_is_never_missing() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let sum = RawValue::from_string(r#"{"sum":19.90}"#.to_owned()).expect("JSON");
    let steps = [
        service.step("echo").body(&sum).input("own", 0),
        service.step("empty").backoff(BRIEF, BRIEF),
        service.step("refuse").input("a", 0).input("b", 1).input("own", 2),
    ];
    coordinator.start("a", plan(steps)).await.expect("it is valid");
    fails_with(&coordinator, "a", "step 2 needs the result").await;
    let settle = |result| Repair::settle(Operation::Do, 1, "by phone", result);
    coordinator.repair("a", &settle(None)).await.expect_err("it lacks the result");
    coordinator.repair("a", &settle(Some("7"))).await.expect("it is due");
    fails_with(&coordinator, "a", "was done by hand").await;
    coordinator.repair("a", &Repair::retry()).await.expect("it waits");
    assert!(ends(&coordinator, "a", "undone").await.to_json().contains(r#""0":{"sum":19.90}"#));
    assert_eq!(service.calls_to("refuse")[0].body, r#"{"a":{"sum":19.90},"b":7}"#);
    assert_eq!(
        Vec::from_iter(service.calls_to("undo").iter().map(|it| &it.body)),
        [r#"{"a":{"sum":19.90},"b":7,"own":null}"#, "null", r#"{"own":{"sum":19.90},"sum":19.90}"#]
    );
}

#[tokio::test]
async fn only_its_own_refusal_undoes_a_saga_at_its_pivot() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let step = |path| Action::new(service.at(path)).backoff(BRIEF, BRIEF);
    let deadline = Duration::from_secs(1);
    let past = plan([step("ship").pivot(), step("refuse")]).undo_after(deadline);
    coordinator.start("past", past).await.expect("it is valid");
    coordinator
        .start("at", plan([service.step("take"), step("down").pivot()]))
        .await
        .expect("it is valid");
    tokio::time::sleep(2 * deadline).await;
    for (id, error) in [("past", "no funds"), ("at", "503")] {
        fails_with(&coordinator, id, error).await;
        assert!(coordinator.cancel(id).await.expect_err(id).message().contains("pivot"));
    }
    let moved = Repair::redirect(Operation::Do, 1, &service.at("refuse"));
    coordinator.repair("at", &moved).await.expect("the pivot is due");
    fails_with(&coordinator, "at", "an earlier attempt may still arrive").await;
    let refuse = Repair::refuse(Operation::Do, 1, "nothing was shipped");
    coordinator.repair("past", &refuse).await.expect_err("the pivot is done");
    coordinator.repair("at", &refuse).await.expect("the pivot is due");
    ends(&coordinator, "at", "undone").await;
}

#[tokio::test]
async fn a_pivot_is_not_refused_while_an_abandoned_request_runs() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    for path in ["refuse", "hang"] {
        let pivot = Action::new(service.at(path)).timeout(Duration::from_secs(600)).pivot();
        let steps = [service.step("take"), pivot.backoff(BRIEF, BRIEF)];
        coordinator.start(path, plan(steps)).await.expect("it is valid");
    }
    ends(&coordinator, "refuse", "undone").await;
    until("the request", async || !service.calls_to("hang").is_empty()).await;
    let moved = Repair::redirect(Operation::Do, 1, &service.at("refuse"));
    coordinator.repair("hang", &moved).await.expect("the pivot is due");
    fails_with(&coordinator, "hang", "an earlier attempt may still arrive").await;
}

#[test]
fn a_mistake_in_a_step_is_named_without_its_secrets() {
    let url = "http://a/";
    for (step, named) in [
        (json!({ "undo": url }), "step 1 needs `do`"),
        (json!({ "do": url, "undo": "" }), "`undo` of step 1"),
        (json!({ "do": url, "compensate": url }), "unknown field `compensate`"),
        (json!({ "do": "task:bank" }), "a queue and a name"),
        (json!({ "do": "task:a/b", "body": [1] }), "needs an object"),
        (json!({ "do": "task:a/b", "headers": { "a": "hunter2" } }), "takes no headers"),
        (json!({ "do": url, "headers": "a: hunter2" }), "expected a map"),
        (json!({ "do": url, "headers": { "a: hunter2": "" } }), "no single word"),
        (json!({ "do": url, "headers": { "a": "hunter2\n" } }), "control character"),
        (json!({ "do": url, "headers": { "Althing-Branch": "1" } }), "itself"),
        (json!({ "do": url, "timeout_seconds": -1 }), "from 1 ms"),
        (json!({ "do": url, "pivot": true, "after": [] }), "wait for all earlier"),
        (json!({ "do": url, "pivot": true, "attempts": 1 }), "neither it nor"),
        (json!({ "do": url, "attempts": 0 }), "one attempt"),
        (json!({ "do": url, "refusals": [200] }), "from 300"),
        (json!({ "do": url, "name": "a" }), "only a reservation"),
        (json!({ "do": url, "body": { "althing-stored-apart": true } }), "reserves"),
        (json!({ "do": "wait:30" }), "with its unit"),
        (json!({ "do": "wait:1s", "undo": url }), "without `undo`"),
        (json!({ "do": url, "after": [], "inputs": { "a": 0 } }), "does not wait"),
        (json!({ "do": url, "body": { "a": 1 }, "inputs": { "a": 0 } }), "both"),
    ] {
        let plan = Plan::from_json(&json!({ "steps": [{ "do": url }, step] }).to_string());
        let error = plan.and_then(|it| it.validate()).expect_err(named).to_string();
        assert!(error.contains(named) && !error.contains("hunter2"), "{error}");
    }
}
