//! A bare queue on RabbitMQ: a quorum queue with publisher confirms.

use anyhow::{Context as _, Result, ensure};
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use lapin::options::{BasicAckOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Connection, ConnectionProperties};

use super::{Plan, Writer};

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let queue = plan.queue.as_str();
    channel.confirm_select(Default::default()).await?;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    // The test server's own timeout is one second.
    arguments.insert("x-consumer-timeout".into(), AMQPValue::LongLongInt(1_800_000));
    channel.queue_declare(queue.into(), QueueDeclareOptions::durable(), arguments).await?;
    for first in (0..plan.count).step_by(plan.batch) {
        let batch = (0..plan.batch.min(plan.count - first)).map(|_| {
            let durable = BasicProperties::default().with_delivery_mode(2);
            channel.basic_publish("".into(), queue.into(), Default::default(), &plan.body, durable)
        });
        let confirms = try_join_all(try_join_all(batch).await?).await?;
        ensure!(confirms.iter().all(|confirm| confirm.is_ack()), "a message is rejected");
    }
    Ok(connection.close(200, "".into()).await?)
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let queue = plan.queue.as_str();
    channel.basic_qos(plan.batch as u16, Default::default()).await?;
    let options = Default::default();
    let arguments = Default::default();
    let mut deliveries = channel.basic_consume(queue.into(), "".into(), options, arguments).await?;
    for number in 1..=plan.count {
        let delivery = deliveries.next().await.context("the consumer has ended")??;
        if number % plan.batch == 0 || number == plan.count {
            delivery.ack(BasicAckOptions { multiple: true }).await?;
        }
    }
    Ok(connection.close(200, "".into()).await?)
}

pub(super) async fn writer(url: &str, plan: &Plan) -> Result<Writer> {
    send(url, plan).await?;
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let plan = plan.clone();
    channel.confirm_select(Default::default()).await?;
    Ok(Box::new(move || {
        let _open = &connection;
        let channel = channel.clone();
        let Plan { queue, body, .. } = plan.clone();
        Box::pin(async move {
            let durable = BasicProperties::default().with_delivery_mode(2);
            let publish =
                channel.basic_publish("".into(), queue.into(), Default::default(), &body, durable);
            ensure!(publish.await?.await?.is_ack(), "a message is rejected");
            Ok(())
        })
    }))
}
