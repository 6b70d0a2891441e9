//! The records and the programs of 595b72c4.

use std::time::{SystemTime, UNIX_EPOCH};

use althing::Althing;
use althing::services::{Action, Coordinator, Operation, Repair};
use althing_testbed::{clean_command, program};
use serde_json::json;

use super::{LONG, Service, ends, keys, plan, running, until};
use crate::support::{Background, feed, http};

#[tokio::test]
async fn stored_transactions_go_on_where_they_were() {
    let service = Service::start().await;
    let althing = Althing::in_memory();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_secs();
    let step = json!({ "do": service.url, "undo": service.url, "body": null });
    let saga = |answers, began| {
        json!({ "kind": "saga", "steps": [step, step], "answers": answers, "is_cancelled": false,
                "run": "0a", "began": began, "deadline": null })
    };
    let reservation = json!({ "confirm": service.url, "cancel": service.url, "body": null });
    let tcc = |decision: Option<bool>, settled: &[u8]| {
        json!({ "kind": "tcc", "reservations": [reservation, reservation], "is_confirmed": decision,
                "settled": settled, "began": now, "deadline": now })
    };
    for (id, record) in [
        ("half", saga(json!([["do", 0, false]]), 1)),
        ("refused", saga(json!([["do", 0, true]]), now)),
        ("confirmed", tcc(Some(true), &[0])),
        ("late", tcc(None, &[])),
        ("old", saga(json!([["do", 0, false], ["do", 1, false]]), 1)),
        ("damaged", saga(json!([["do", 7, false]]), now)),
    ] {
        let key = format!("althing-transactions/{id}");
        althing.kv().put(&key, record.to_string()).await.expect("the write succeeds");
    }
    let coordinator = running(&althing);
    for (id, state) in
        [("half", "done"), ("refused", "undone"), ("confirmed", "done"), ("late", "undone")]
    {
        ends(&coordinator, id, state).await;
    }
    let mut calls = Vec::from_iter(service.calls().iter().map(|call| {
        let header = |name| call.headers[name].to_str().expect("text");
        althing::transaction::Barrier::HEADERS.map(header).join(" ")
    }));
    calls.sort();
    assert_eq!(
        calls.join(", "),
        "confirmed 1 confirm, half.0a 1 do, late 0 cancel, late 1 cancel, refused.0a 0 undo"
    );
    until("the pruning", async || keys(&althing, "althing-transactions/old").await == 0).await;
    assert_eq!(keys(&althing, "althing-transactions/").await, 5, "their clients find them");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs althing-53f0baca, soak"]
async fn the_last_release_reads_a_large_saga_and_sends_no_call_without_its_body() {
    let service = Service::start().await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("sqlite:{}/db", folder.path().display());
    let released = |line: &str| {
        let mut command = clean_command(program("althing-53f0baca"));
        command.arg("txn").args(line.split(' ')).args(["--engine", &url]);
        command
    };
    let coordinator = Coordinator::new(&Althing::connect(&url).await.expect("it opens"));
    let page = "x".repeat(40_000);
    let steps =
        [service.step("take"), service.step("pay"), service.step("hang").timeout(LONG).body(&page)];
    coordinator.start("a", plan(steps)).await.expect("it is valid");

    let worker = althing::work::Worker::new(4).grace(std::time::Duration::ZERO);
    let stop_in_step = async {
        until("the large call", async || !service.calls_to("hang").is_empty()).await;
        worker.stop();
    };
    tokio::join!(coordinator.run_on(worker.clone(), Coordinator::RETENTION), stop_in_step);

    let old = Background::of(released("serve --listen 127.0.0.1:0"));
    super::fails_with(&coordinator, "a", "unsupported scheme").await;
    assert_eq!(feed(&mut released("list"), b"").stdout, b"a\trunning\n");
    let newer = plan([Action::new(service.at("take")).refusals([402])]);
    coordinator.start("b", newer).await.expect_err("the old one would pass over it");

    service.recovery.set(()).expect("it hangs");
    tokio::spawn(coordinator.clone().run());
    drop(old);
    ends(&coordinator, "a", "done").await;
    assert!(service.calls_to("hang").iter().all(|call| call.body.contains(&page)));
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs althing-595b72c4, soak"]
async fn the_released_coordinator_and_client_work_beside_this_one() {
    let service = Service::start().await;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = format!("sqlite:{}/db", folder.path().display());
    let released = |line: &str| {
        let mut command = clean_command(program("althing-595b72c4"));
        command.arg("txn").args(line.split(' ')).args(["--engine", &url]);
        command
    };
    let submit = |id: &str, path| {
        let saga = json!({ "steps": [{ "do": service.at(path), "undo": service.at("undo") }] });
        let output = feed(&mut released(&format!("submit {id}")), saga.to_string().as_bytes());
        assert!(output.status.success(), "{output:?}");
    };
    let port = althing_conformance::free_port();
    let old = Background::of(released(&format!("serve --listen 127.0.0.1:{port}")));
    old.wait_for_error("/v1/transactions");
    let reservation = json!({ "confirm": service.at("confirm"), "cancel": service.url });
    let tcc = json!({ "kind": "tcc", "id": "tcc", "timeout_seconds": 9000 });
    for (path, body) in [("", tcc), ("/tcc/reservations", reservation)] {
        http(port, "POST", &format!("/v1/transactions{path}"), &body.to_string())
            .expect("a response");
    }
    submit("stuck", "down");
    until("it leads", async || !service.calls_to("down").is_empty()).await;

    let coordinator: Coordinator = running(&Althing::connect(&url).await.expect("it opens"));
    coordinator.start("both", plan([service.step("take")])).await.expect("it is valid");
    let both = ends(&coordinator, "both", "done").await;
    submit("both", "take");
    assert_eq!(ends(&coordinator, "both", "done").await, both);
    let settle = Repair::settle(Operation::Do, 0, "in cash", None);
    coordinator.repair("stuck", &settle).await.expect_err("the old one would forget it");
    drop(old);

    submit("later", "ship");
    assert!(feed(&mut released("cancel stuck"), b"").status.success());
    let repair = Repair::redirect(Operation::Confirm, 0, &service.at("moved"));
    coordinator.repair("tcc", &repair).await.expect("it has the reservation");
    coordinator.confirm("tcc").await.expect("it is open");
    for (id, state) in [("later", "done"), ("stuck", "undone"), ("tcc", "done")] {
        ends(&coordinator, id, state).await;
        let shown = feed(&mut released(&format!("show {id}")), b"");
        assert!(shown.stdout.starts_with(format!("{id}: {state}").as_bytes()), "{shown:?}");
    }
    let takes = service.calls_to("take");
    assert!(
        takes
            .iter()
            .all(|it| it.headers["althing-transaction"] == takes[0].headers["althing-transaction"])
    );
}
