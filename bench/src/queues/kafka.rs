//! A bare queue on Kafka: one partition, and a commit of the offset after each batch.
//!
//! The consumer assigns itself the partition, so the time has no wait for a rebalance.

use std::time::Duration;

use anyhow::{Context as _, Result};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};

use super::Plan;

pub(super) fn config(url: &str) -> ClientConfig {
    let servers = url.trim_start_matches("kafka://").split('?').next().unwrap_or_default();
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers).set("socket.nagle.disable", "true");
    config
}

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let producer: FutureProducer =
        config(url).set("enable.idempotence", "true").set("linger.ms", "0").create()?;
    for first in (0..plan.count).step_by(plan.batch) {
        let record = || FutureRecord::<(), _>::to(&plan.queue).partition(0).payload(&plan.body);
        let batch = (0..plan.batch.min(plan.count - first))
            .map(|_| producer.send_result(record()).map_err(|(error, _)| error));
        for delivery in batch.collect::<Result<Vec<_>, _>>()? {
            delivery.await?.map_err(|(error, _)| error)?;
        }
    }
    Ok(())
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let consumer: BaseConsumer =
        config(url).set("group.id", &plan.queue).set("enable.auto.commit", "false").create()?;
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_offset(&plan.queue, 0, Offset::Offset(0))?;
    consumer.assign(&partitions)?;
    for number in 1..=plan.count {
        let message = consumer.poll(Duration::from_secs(10)).context("a message is missing")??;
        if number % plan.batch == 0 || number == plan.count {
            consumer.commit_message(&message, CommitMode::Sync)?;
        }
    }
    Ok(())
}
