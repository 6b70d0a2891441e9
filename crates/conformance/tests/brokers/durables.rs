//! The names of the durable consumers on an existing stream of NATS.

use std::time::Duration;

use althing::queue::engine::{ConsumerSettings, MessageQueues};
use althing::queue::{GroupName, Message};
use althing_conformance::Deployment;
use futures_util::future::join_all;
use serde_json::json;

use super::nats::api;
use super::{claim, finish, open};

pub(super) async fn groups_share_no_durable(server: Deployment) {
    let queues = open(&format!("{}&subject=old.{{queue}}", server.url())).await;
    api(&server, "STREAM.CREATE.old", r#"{"name": "old", "subjects": ["old.>"]}"#).await;
    for queue in ["orders", "refunds", "x.y", "x_y"] {
        let messages = [1, 2, 3].map(|number| Message::new(format!("{queue} {number}")));
        queues.send(queue, &messages).await.expect("they are stored");
    }
    let groups = [
        ("orders", "billing"),
        ("refunds", "billing"),
        ("orders", "a.b"),
        ("orders", "a_b"),
        ("x.y", GroupName::DEFAULT),
        ("x_y", GroupName::DEFAULT),
    ];
    for number in [1, 2] {
        join_all(groups.map(|(queue, group)| receives(&*queues, queue, group, number))).await;
    }

    // A released version has left this one behind the first message, for either group or both.
    let config = json!({
        "durable_name": "c_d", "description": "created by Althing", "filter_subject": "old.orders",
        "ack_policy": "explicit", "max_ack_pending": 1,
        "deliver_policy": "by_start_sequence", "opt_start_seq": 2,
    });
    let request = json!({ "stream_name": "old", "config": config });
    api(&server, "CONSUMER.DURABLE.CREATE.old.c_d", &request.to_string()).await;
    receives(&*queues, "orders", "c.d", 2).await;
    receives(&*queues, "orders", "c_d", 2).await;
    receives(&*queues, "refunds", "c.d", 1).await;
    api(&server, "CONSUMER.DELETE.old.c_d", "").await;
    receives(&*queues, "orders", "c_d", 3).await;
}

async fn receives(queues: &dyn MessageQueues, queue: &str, group: &str, number: u8) {
    let name = GroupName::new(queue, group).expect("a valid name");
    let lease = Duration::from_secs(30);
    let settings = ConsumerSettings { lease, attempts_max: 5, prefetch_max: 1, retention: lease };
    let consumer = queues.subscribe(&name, &settings).await.expect("the group has a durable");
    let claimed = claim(&*consumer, 1).await;
    assert_eq!(claimed[0].message.body, format!("{queue} {number}").as_bytes(), "{name}");
    finish(&*consumer, &claimed).await;
    consumer.close().await;
}
