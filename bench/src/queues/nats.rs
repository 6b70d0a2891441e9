//! A bare queue on NATS: a work-queue stream with a pull consumer.

use anyhow::{Context as _, Result, ensure};
use async_nats::Client;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::{Plan, Writer};

async fn connect(url: &str) -> Result<Client> {
    Ok(async_nats::connect(url.split('?').next().unwrap_or(url)).await?)
}

async fn request(client: &Client, subject: String, body: Vec<u8>) -> Result<()> {
    let response = client.request(subject, body.into()).await?;
    let response: Value = serde_json::from_slice(&response.payload)?;
    ensure!(response["error"].is_null(), "{response}");
    Ok(())
}

pub(super) async fn send(url: &str, plan: &Plan) -> Result<()> {
    let client = connect(url).await?;
    let queue = &plan.queue;
    let stream = json!({ "name": queue, "retention": "workqueue", "storage": "file" });
    request(&client, format!("$JS.API.STREAM.CREATE.{queue}"), stream.to_string().into()).await?;
    let config = json!({ "durable_name": "workers", "ack_policy": "explicit" });
    let consumer = json!({ "stream_name": queue, "config": config }).to_string().into();
    request(&client, format!("$JS.API.CONSUMER.DURABLE.CREATE.{queue}.workers"), consumer).await?;
    for first in (0..plan.count).step_by(plan.batch) {
        let batch = 0..plan.batch.min(plan.count - first);
        try_join_all(batch.map(|_| request(&client, queue.clone(), plan.body.clone()))).await?;
    }
    Ok(())
}

pub(super) async fn consume(url: &str, plan: &Plan) -> Result<()> {
    let client = connect(url).await?;
    let inbox = client.new_inbox();
    let mut messages = client.subscribe(inbox.clone()).await?;
    let next = format!("$JS.API.CONSUMER.MSG.NEXT.{}.workers", plan.queue);
    for first in (0..plan.count).step_by(plan.batch) {
        let size = plan.batch.min(plan.count - first);
        client.publish_with_reply(next.clone(), inbox.clone(), size.to_string().into()).await?;
        for number in 1..=size {
            let reply = messages.next().await.and_then(|it| it.reply).context("no message")?;
            // The response to the last acknowledgement confirms the batch.
            match number == size {
                true => drop(client.request(reply, "".into()).await?),
                false => client.publish(reply, "".into()).await?,
            }
        }
    }
    Ok(())
}

pub(super) async fn writer(url: &str, plan: &Plan) -> Result<Writer> {
    send(url, plan).await?;
    let client = connect(url).await?;
    let plan = plan.clone();
    Ok(Box::new(move || {
        let client = client.clone();
        let Plan { queue, body, .. } = plan.clone();
        Box::pin(async move { request(&client, queue, body).await })
    }))
}
