//! What sagas cost their engine: on their way, and while their service hangs.

use std::time::Duration;

use althing::Althing;
use althing::services::{Action, Awaited, Coordinator, TURNS_QUEUE};
use althing::work::Worker;

use super::{LONG, Service, ends, keys, plan, status, until};

async fn serve(althing: &Althing, worker: &Worker) -> Coordinator {
    let coordinator = Coordinator::new(althing);
    let (own, worker) = (coordinator.clone(), worker.clone());
    tokio::spawn(async move { own.run_on(worker, Duration::MAX).await });
    until("the coordinator", async || coordinator.is_running().await.expect("a response")).await;
    coordinator
}

#[tokio::test]
async fn the_accepting_coordinator_needs_no_message_until_it_stops() {
    let service = Service::start().await;
    let althing = Althing::in_memory();
    let worker = Worker::new(8).grace(Duration::ZERO);
    let coordinator = serve(&althing, &worker).await;
    let sent = async || althing.queue(TURNS_QUEUE).counts().await.expect("a response").sent;

    coordinator
        .start("a", plan(["take", "ship"].map(|it| service.step(it))))
        .await
        .expect("it is valid");
    ends(&coordinator, "a", "done").await;
    coordinator.start("b", plan([service.step("hang").timeout(LONG)])).await.expect("it is valid");
    until("the call", async || !service.calls_to("hang").is_empty()).await;
    // The sweep would take a silent turn for lost.
    let revision = async || {
        althing.kv().get("althing-transactions/b").await.expect("a response").map(|it| it.revision)
    };
    let first = revision().await;
    until("a sign of life", async || revision().await != first).await;
    assert_eq!((sent().await, service.calls_to("hang").len()), (0, 1));

    worker.stop();
    until("the handover", async || sent().await == 1).await;
}

#[tokio::test]
async fn a_step_does_not_rewrite_large_bodies() {
    let service = Service::start().await;
    let althing = Althing::in_memory();
    let coordinator = serve(&althing, &Worker::new(8)).await;
    let page = "x".repeat(100_000);
    let saga = || {
        plan([
            service.step("take"),
            service.step("pay"),
            service.step("hang").timeout(LONG).body(&page),
        ])
    };

    coordinator.start("a", saga()).await.expect("it is valid");
    service.receives(&format!("{page:?}")).await;
    let open = althing.kv().get("althing-transactions/a").await.expect("a response");
    assert!(open.expect("it is open").value.len() < 1000);
    assert!(status(&coordinator, "a").await.to_json().contains(&page));
    coordinator.start("a", saga()).await.expect("it is the same saga");

    service.recovery.set(()).expect("it hangs");
    until("the archive", async || keys(&althing, "althing-transactions/").await == 0).await;
    assert!(ends(&coordinator, "a", "done").await.to_json().contains(&page));
    assert_eq!(keys(&althing, "althing/saga-bodies/").await, 0);
}

#[tokio::test]
async fn the_sagas_of_a_hung_path_are_parked_and_hold_up_no_other() {
    const SAGAS: u64 = 60;
    let service = Service::start().await;
    let althing = Althing::in_memory();
    let coordinator = serve(&althing, &Worker::new(4)).await;
    let hung = |order| Action::new(service.at(&format!("hang/{order}"))).timeout(LONG);
    for order in 0..SAGAS {
        coordinator.start(&order.to_string(), plan([hung(order)])).await.expect("it is valid");
    }

    let parked = async || {
        let all = coordinator.list().await.expect("a response");
        let waiting = all.iter().flat_map(|status| &status.transaction.waiting);
        waiting.filter(|call| call.awaits == Awaited::Service).count() as u64
    };
    until("all but one are parked", async || parked().await == SAGAS - 1).await;
    coordinator.start("healthy", plan([service.step("take")])).await.expect("it is valid");
    ends(&coordinator, "healthy", "done").await;
    let hasty = plan([hung(SAGAS)]).undo_after(Duration::from_secs(2));
    coordinator.start("hasty", hasty).await.expect("it is valid");
    ends(&coordinator, "hasty", "undone").await;

    // Only the first of each lane has been claimed.
    let counts = althing.queue(TURNS_QUEUE).counts().await.expect("a response");
    assert!(counts.delayed <= 8 && counts.ready >= SAGAS - 9, "{counts:?}");

    service.recovery.set(()).expect("it hangs");
    for order in 0..SAGAS {
        ends(&coordinator, &order.to_string(), "done").await;
    }
    assert_eq!(service.calls().len() as u64, SAGAS + 1);
}
