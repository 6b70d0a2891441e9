//! What the coordinator makes of a response, of a later answer, and of a client that runs again.

use std::time::{Duration, SystemTime};

use althing::services::{Action, Awaited, Coordinator, Repair, Reply, Reservation};
use althing::{Althing, ErrorKind};
use serde_json::{Value, json};

use super::{BRIEF, LONG, Service, ends, fails_with, plan, running, status, until};

async fn awaits(coordinator: &Coordinator, id: &str, awaited: Awaited) {
    let waiting = async || status(coordinator, id).await.transaction.waiting;
    until(id, async || waiting().await.iter().any(|call| call.awaits == awaited)).await;
}

#[tokio::test]
async fn a_response_has_its_text_its_pause_and_its_meaning() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let step = |path| service.step(path).backoff(BRIEF, BRIEF).header("authorization", "hunter2");
    let start = async |id, step| coordinator.start(id, plan([step])).await.expect("it is valid");

    for (id, pause) in [("seconds", "9000"), ("date", "Fri, 31 Dec 2100 23:59:59 GMT")] {
        start(id, step("limited").body(pause).attempts(2)).await;
        fails_with(&coordinator, id, "429").await;
    }
    start("invalid", step("status/422")).await;
    fails_with(&coordinator, "invalid", "422 Unprocessable Entity: says ***").await;
    start("unpaid", step("status/402").refusals([402])).await;
    let reason = ends(&coordinator, "unpaid", "undone").await.transaction.reason;
    assert_eq!(reason.as_deref(), Some("says\n  ***"));
    assert_eq!(service.calls_to("limited").len(), 2);

    for call in service.calls_to("status/422") {
        let name = call.headers["althing-transaction"].to_str().expect("text");
        assert_eq!(call.headers["idempotency-key"], format!("{name}/0/do"));
    }
}

#[tokio::test]
async fn a_step_answers_through_a_callback() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let later = |time| service.step("status/202").callback(time);
    for id in ["paid", "refused", "late"] {
        let steps = [later(LONG), service.step("ship").input("payment", 0)];
        coordinator.start(id, plan(steps)).await.expect("it is valid");
        awaits(&coordinator, id, Awaited::Callback).await;
    }
    let answer = async |key: &str, json| {
        let reply = Reply::from_json(json).expect("it is valid");
        coordinator.answer(key, reply).await.map_err(|error| error.kind())
    };

    let calls = service.calls_to("status/202");
    let key = calls[0].headers["idempotency-key"].to_str().expect("text");
    assert_eq!(answer("paid.00000000/0/do", "{}").await, Err(ErrorKind::NotFound));
    assert_eq!(answer(key, "{}").await, Err(ErrorKind::Input), "step 1 needs the result");
    for _ in 0..2 {
        assert_eq!(answer(key, r#"{"result": 19.90}"#).await, Ok(()));
        ends(&coordinator, "paid", "done").await;
    }
    service.receives(r#"{"payment":19.90}"#).await;
    for other in [r#"{"refusal": "no"}"#, r#"{"result": 1}"#] {
        assert_eq!(answer(key, other).await, Err(ErrorKind::Aborted));
    }

    assert_eq!(answer("refused/0/do", r#"{"refusal": "no"}"#).await, Ok(()));
    ends(&coordinator, "refused", "undone").await;
    coordinator.cancel("late").await.expect("it waits");
    assert_eq!(answer("late/0/do", r#"{"result": 1}"#).await, Err(ErrorKind::Aborted));

    let steps = [
        Action::new(service.at("ship")).pivot(),
        Action::new(service.at("status/202")).callback(LONG),
    ];
    coordinator.start("past", plan(steps)).await.expect("it is valid");
    awaits(&coordinator, "past", Awaited::Callback).await;
    assert_eq!(answer("past/1/do", r#"{"refusal": "no address"}"#).await, Ok(()));
    fails_with(&coordinator, "past", "no address").await;

    coordinator.start("silent", plan([later(BRIEF).attempts(1)])).await.expect("it is valid");
    let reason = ends(&coordinator, "silent", "undone").await.transaction.reason;
    assert!(reason.is_some_and(|reason| reason.contains("no callback within")));
}

#[tokio::test]
async fn a_wait_lasts_its_time_and_can_be_cancelled() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let saga = |time| {
        plan([service.step("take"), Action::wait(time), Action::new(service.at("ship")).pivot()])
    };

    coordinator.start("long", saga(LONG)).await.expect("it is valid");
    awaits(&coordinator, "long", Awaited::Time).await;
    let waiting = status(&coordinator, "long").await.transaction.waiting;
    coordinator.repair("long", &Repair::retry()).await.expect("it is open");
    assert_eq!(status(&coordinator, "long").await.transaction.waiting, waiting);

    let began = SystemTime::now();
    coordinator.start("brief", saga(10 * BRIEF)).await.expect("it is valid");
    ends(&coordinator, "brief", "done").await;
    assert!(began.elapsed().expect("a clock") >= 9 * BRIEF);

    coordinator.cancel("long").await.expect("it has not reached its pivot");
    ends(&coordinator, "long", "undone").await;
    assert_eq!(service.calls_to("ship").len(), 1);
}

#[tokio::test]
async fn a_client_that_runs_again_finds_its_reservations() {
    let service = Service::start().await;
    let coordinator = running(&Althing::in_memory());
    let reservation = |body: Value| Reservation {
        confirm: service.at("confirm"),
        cancel: service.at("cancel"),
        body,
    };
    let named = async |name, cents| {
        let branch = coordinator.reserve_named("trip", name, reservation(json!(cents))).await;
        branch.map_err(|error| error.kind())
    };
    let begin =
        async || coordinator.begin("trip", Duration::from_secs(600)).await.expect("it begins");

    begin().await;
    assert_eq!([named("out", 30).await, named("back", 30).await], [Ok(0), Ok(1)]);
    assert_eq!(coordinator.reserve("trip", reservation(json!(5))).await.ok(), Some(2));

    begin().await;
    assert_eq!([named("back", 30).await, named("back", 40).await], [Ok(1), Err(ErrorKind::Busy)]);
    let nameless = coordinator.reserve("trip", reservation(json!(5))).await;
    assert_eq!(nameless.map_err(|error| error.kind()), Err(ErrorKind::Busy));
    coordinator.confirm("trip").await.expect("it is open");
    assert_eq!(ends(&coordinator, "trip", "done").await.transaction.names["back"], 1);

    begin().await;
    assert_eq!(named("out", 30).await, Ok(0));
    assert_eq!(service.calls_to("confirm").len(), 3);
}
