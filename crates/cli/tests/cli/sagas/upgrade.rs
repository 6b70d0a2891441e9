//! Records of format 1 in states that the fixtures of the releases lack.

use std::time::{SystemTime, UNIX_EPOCH};

use althing::Althing;
use serde_json::json;

use super::{Service, ends, keys, running, until};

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
    until("only the damaged one is open", async || {
        keys(&althing, "althing-transactions/").await == 1
    })
    .await;
    ends(&coordinator, "old", "done").await;
}
