//! The life of records, with two coordinators on each engine.

use std::time::Duration;

use althing::outbox::Outbox;
use althing::services::{Action, Census, Coordinator, Operation, Repair};
use althing::work::Worker;
use althing::{Althing, ErrorKind};
use althing_conformance::{connect, servers};
use futures_util::future::try_join_all;
use tokio_postgres::NoTls;

use super::{Service, ends, keys, plan, running, until};
use crate::support::Cluster;

const SAGAS: usize = 40;

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn on_postgres() {
    sagas_run_once_and_expire(&servers::postgres().expect("it is installed").url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn on_mariadb() {
    sagas_run_once_and_expire(&servers::mysql().expect("it is installed").url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
async fn on_redis() {
    sagas_run_once_and_expire(&servers::redis().expect("it is installed").url()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs zookeeper"]
async fn on_zookeeper_which_has_no_queues() {
    let server = servers::zookeeper_with(1, "").expect("it is installed");
    sagas_run_once_and_expire(&server.url()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_cluster() {
    let cluster = Cluster::start(1, &[]);
    let address = cluster.endpoints().replace("http://", "");
    sagas_run_once_and_expire(&format!("etcd://{address}")).await;
}

async fn sagas_run_once_and_expire(url: &str) {
    let service = Service::start().await;
    let althing = connect(url).await;
    let client = Coordinator::new(&althing);
    let workers =
        [serve(url, Coordinator::RETENTION).await, serve(url, Coordinator::RETENTION).await];
    let ids = Vec::from_iter((0..SAGAS).map(|it| format!("{it:02}")));
    let saga = || plan(["take", "refuse"].map(|it| service.step(it)));
    // Each is submitted twice at once, and twice more when it is in the archive.
    for _ in 0..2 {
        let starts = ids.iter().chain(&ids).map(|id| client.start(id, saga()));
        try_join_all(starts).await.expect("they are valid");
        until("the archive", async || keys(&althing, "althing-transactions/").await == 0).await;
    }
    let counts = ["take", "refuse", "undo"].map(|it| service.calls_to(it).len());
    assert_eq!(counts, [SAGAS, SAGAS, 2 * SAGAS]);

    let other = || plan([service.step("down")]);
    assert_eq!(client.start("00", other()).await.expect_err("it differs").kind(), ErrorKind::Busy);
    for id in ["00", "01"] {
        assert!(client.forget(id).await.expect("it has ended"));
    }
    client.start("00", other()).await.expect("the ID is free");
    assert_eq!(client.list().await.expect("a response").len(), SAGAS - 1);

    workers.iter().for_each(Worker::stop);
    let _worker = serve(url, Duration::from_secs(1)).await;
    until("the pruning", async || keys(&althing, "althing/saga-").await == 0).await;
    let repair = Repair::redirect(Operation::Do, 0, &service.at("mended"));
    client.repair("00", &repair).await.expect("an unfinished saga stays");
    until("the new address", async || !service.calls_to("mended").is_empty()).await;
}

async fn serve(url: &str, retention: Duration) -> Worker {
    let coordinator = Coordinator::new(&connect(url).await);
    let worker = Worker::new(Coordinator::SLOTS);
    let own = worker.clone();
    tokio::spawn(async move { coordinator.run_on(own, retention).await });
    worker
}

#[tokio::test]
async fn coordinators_share_the_work_and_a_hanging_service_blocks_no_other() {
    let hanging = Service::start().await;
    let healthy = Service::start().await;
    let althing = Althing::in_memory();
    let client = Coordinator::new(&althing);
    for id in 0..SAGAS {
        let step = hanging.step("hang").timeout(Duration::from_secs(9000));
        client.start(&id.to_string(), plan([step])).await.expect("it is valid");
    }
    for coordinator in [(); 2].map(|()| Coordinator::new(&althing)) {
        tokio::spawn(async move { coordinator.run_on(Worker::new(4), Duration::MAX).await });
    }
    client.start("other", plan([healthy.step("take")])).await.expect("it is valid");
    ends(&client, "other", "done").await;
    until("one call of each", async || hanging.calls().len() == 2).await;
}

#[tokio::test]
async fn a_census_of_too_many_sagas_has_the_oldest_and_the_newest() {
    let client = Coordinator::new(&Althing::in_memory());
    for id in 1000..1600 {
        client.start(&id.to_string(), plan([Action::new("task:a/b")])).await.expect("it is valid");
    }
    let census = Census::take(&client, None, None, |_, _| ()).await.expect("a response");
    let ids = Vec::from_iter(census.all().map(|it| it.0.as_str()));
    assert!(census.has_unread && ids.contains(&"1000") && ids.contains(&"1599"));
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_saga_starts_only_with_its_commit() {
    let server = servers::postgres().expect("it is installed");
    let url = &server.url();
    let althing = connect(url).await;
    let service = Service::start().await;
    Outbox::open(url).await.expect("it opens").create_tables().await.expect("a response");
    let coordinator = running(&althing);
    let (mut database, link) = tokio_postgres::connect(url, NoTls).await.expect("it connects");
    tokio::spawn(link);
    for id in ["dropped", "committed"] {
        let transaction = database.transaction().await.expect("it begins");
        coordinator.start_within(&transaction, id, plan([service.step(id)])).await.expect(id);
        if id == "committed" {
            transaction.commit().await.expect("it commits");
        }
    }
    ends(&coordinator, "committed", "done").await;
    assert_eq!(coordinator.status("dropped").await.expect("a response"), None);
}
