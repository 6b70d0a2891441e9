//! Many consumers of one group on etcd and Althing.

use std::sync::Arc;
use std::time::Duration;

use althing::queue::engine::{
    Claimed, ConsumerSettings, GroupName, Listing, Message, MessageQueues, Outcome, Subscription,
};
use althing_conformance::TEST_TIMEOUT;
use althing_etcd_api::etcdserverpb::kv_client::KvClient;
use althing_etcd_api::etcdserverpb::maintenance_client::MaintenanceClient;
use althing_etcd_api::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use althing_testbed::program;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::etcd_engine::connect;
use crate::support::System;

const HOUR: Duration = Duration::from_secs(3600);
const ROOT: &str = "\u{1}queue/mail/default/";

struct Site {
    system: System,
    queues: Arc<dyn MessageQueues>,
    group: GroupName,
}

impl Site {
    async fn with_messages(system: System, count: usize) -> Self {
        let queues = connect(&system.endpoint).await.engine().queues().await.expect("they open");
        let messages = Vec::from_iter((1..=count).map(|number| Message::new(number.to_string())));
        queues.send("mail", &messages).await.expect("they are sent");
        Self { system, queues, group: "mail".parse().expect("a name") }
    }

    async fn consumer(&self) -> Arc<dyn Subscription> {
        let settings =
            ConsumerSettings { lease: HOUR, attempts_max: 3, prefetch_max: 100, retention: HOUR };
        self.queues.subscribe(&self.group, &settings).await.expect("it starts")
    }

    /// Returns the number of all writes so far, and of those that have changed a key.
    async fn writes(&self) -> (u64, u64) {
        let mut client = MaintenanceClient::new(self.system.channel());
        let status = client.status(StatusRequest::default()).await.expect("it runs").into_inner();
        (status.raft_index, status.header.expect("a header").revision.unsigned_abs())
    }

    /// Returns the keys under a prefix of the group, without that prefix, and their values.
    async fn read(&self, prefix: &str) -> Vec<(String, String)> {
        let key = format!("{ROOT}{prefix}");
        let range_end = format!("{key}~").into();
        let range = RangeRequest { key: key.clone().into(), range_end, ..Default::default() };
        let found = KvClient::new(self.system.channel()).range(range).await.expect("it runs");

        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        found.get_ref().kvs.iter().map(|it| (text(&it.key[key.len()..]), text(&it.value))).collect()
    }

    async fn write(&self, key: &str, value: String) {
        let key = format!("{ROOT}{key}").into();
        let put = PutRequest { key, value: value.into(), ..Default::default() };
        KvClient::new(self.system.channel()).put(put).await.expect("it runs");
    }
}

async fn claim(consumer: &dyn Subscription, limit: usize) -> Vec<Claimed> {
    consumer.claim(limit, Duration::ZERO).await.expect("the cluster answers")
}

async fn finish(consumer: &dyn Subscription, claimed: &[Claimed]) {
    let done = |it: &Claimed| (it.receipt, Outcome::Done { result: Some(b"sent".to_vec()) });
    let stored = consumer.settle(&Vec::from_iter(claimed.iter().map(done))).await;
    assert_eq!(stored.expect("the cluster answers"), vec![true; claimed.len()]);
}

fn number_of(message: &Message) -> usize {
    String::from_utf8_lossy(&message.body).parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs time"]
async fn consumers_of_althing_do_not_collide() {
    work_in_a_crowd(System::althing()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs etcd-3.7"]
async fn consumers_of_etcd_do_not_collide() {
    work_in_a_crowd(System::of_etcd(&program("etcd-3.7"))).await;
}

/// A reader of the results follows the consumers, and must miss none.
async fn work_in_a_crowd(system: System) {
    const COUNT: usize = 600;
    let site = Site::with_messages(system, COUNT).await;
    let consumers = join_all((0..12).map(|_| site.consumer())).await;
    let before = site.writes().await;

    let work = async |consumer: &Arc<dyn Subscription>| {
        while let claimed @ [_] = &claim(&**consumer, 1).await[..] {
            finish(&**consumer, claimed).await;
        }
    };
    let follow = async {
        let (mut numbers, mut after) = (Vec::new(), 0);
        while numbers.len() < COUNT {
            let listing = site.queues.list(&site.group, Listing::ResultsByCompletion, after, 50);
            for record in listing.await.expect("the cluster answers") {
                numbers.push(number_of(&record.message));
                after = record.cursor;
            }
            sleep(Duration::from_millis(5)).await;
        }
        numbers
    };
    let all = async { tokio::join!(follow, join_all(consumers.iter().map(work))).0 };
    let mut numbers = timeout(TEST_TIMEOUT, all).await.expect("each result is listed");

    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=COUNT));
    let counts = site.queues.counts(&site.group).await.expect("it answers").expect("it exists");
    assert_eq!((counts.done, counts.unfinished()), (COUNT as u64, 0));

    let after = site.writes().await;
    let (tried, succeeded) = (after.0 - before.0, after.1 - before.1);
    println!("{succeeded} of {tried} writes have succeeded");
    assert!(4 * succeeded >= 3 * tried);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_journal_of_format_1_keeps_its_attempts_and_its_totals() {
    let site = Site::with_messages(System::althing(), 40).await;
    let slots = site.read("waiting/").await;
    let line = |index: usize, claim: &str| format!("\n{} {claim}", slots[index].0);
    let crashed: String = (0..30).map(|index| line(index, "2.7f.2")).collect();
    let (released, exhausted) = (line(30, "1.0.0"), line(31, "3.7f.2"));
    site.write("claims/0000", crashed).await;
    site.write("head", format!("0.0.1{released}{exhausted}")).await;

    let consumer = site.consumer().await;
    let claimed = claim(&*consumer, 100).await;
    let found = Vec::from_iter(claimed.iter().map(|it| (number_of(&it.message), it.attempt)));
    let expected = (1..=30).map(|it| (it, 3)).chain([(31, 2)]).chain((33..=40).map(|it| (it, 1)));
    assert_eq!(found, Vec::from_iter(expected));

    finish(&*consumer, &claimed).await;
    consumer.close().await;
    let counts = site.queues.counts(&site.group).await.expect("it answers").expect("it exists");
    assert_eq!((counts.done, counts.dead, counts.unfinished()), (39, 1, 0));
    assert_eq!(site.read("head").await[0].1, "0.0.held");
}
