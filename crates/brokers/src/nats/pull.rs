//! Receives one batch of messages from a JetStream consumer.

use std::time::Duration;

use althing_engine_api::queue::BATCH_BYTES_MAX;
use althing_engine_api::{Error, ErrorKind};
use async_nats::{HeaderMap, Message, StatusCode};
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::link::Link;
use super::response::no_response;
use crate::broker::{Envelope, TIMEOUT};

/// A message that a JetStream consumer has delivered.
#[derive(Clone, Debug)]
pub(super) struct Pulled {
    /// The subject for acknowledgements.
    pub(super) reply: String,
    /// Identifies the message, also in a stream that is created again.
    pub(super) origin: String,
    pub(super) is_redelivered: bool,
    pub(super) envelope: Envelope,
}

/// A message as the server has delivered it. The fields are those of [`Pulled`].
pub(super) struct Delivered {
    pub(super) reply: String,
    pub(super) origin: String,
    /// Counts from 1.
    pub(super) delivery: u64,
    pub(super) message: Message,
}

/// Like [`pull_plain`], for a stream of Althing's own.
pub(super) async fn pull(
    link: &Link,
    consumer: &str,
    limit: usize,
    wait: Duration,
) -> Result<Vec<Pulled>, Error> {
    Ok(pull_plain(link, consumer, limit, wait).await?.into_iter().map(Pulled::new).collect())
}

/// Receives up to `limit` messages, and waits up to `wait` for the first. Returns no messages if
/// the consumer is missing or has no leader.
pub(super) async fn pull_plain(
    link: &Link,
    consumer: &str,
    limit: usize,
    wait: Duration,
) -> Result<Vec<Delivered>, Error> {
    let expires = wait.as_nanos() as u64;
    let mut request = json!({
        "batch": limit, "max_bytes": BATCH_BYTES_MAX, "no_wait": true, "expires": expires
    });
    // Three tries, because the batch size and the byte limit can each need one correction.
    for _ in 0..3 {
        let (pulled, end) = receive(link, consumer, &request, wait).await?;
        match end.filter(|_| pulled.is_empty()) {
            None | Some(End::Drained) => return Ok(pulled),
            Some(End::BatchMax(batch)) => request["batch"] = batch.into(),
            Some(End::TooLarge) => (request["batch"], request["max_bytes"]) = (1.into(), 0.into()),
            Some(End::Refused(status)) => {
                let message = format!("NATS does not deliver from {consumer}: {status}");
                return Err(Error::new(ErrorKind::Server, message)
                    .with_hint("undo the changes to that consumer's configuration"));
            }
        }
    }
    Ok(Vec::new())
}

/// Why the server has ended a request.
#[derive(Debug)]
enum End {
    /// It has no more messages for now.
    Drained,
    /// The next message exceeds the bytes that are left.
    TooLarge,
    /// It allows only this number of messages in one request.
    BatchMax(u64),
    Refused(String),
}

async fn receive(
    link: &Link,
    consumer: &str,
    request: &Value,
    wait: Duration,
) -> Result<(Vec<Delivered>, Option<End>), Error> {
    let inbox = link.client.new_inbox();
    let mut messages = link.client.subscribe(inbox.clone()).await.map_err(|_| no_response())?;
    let sent = link.client.publish_with_reply(
        link.pull_subject(consumer),
        inbox,
        request.to_string().into(),
    );
    sent.await.map_err(|_| no_response())?;
    let batch = request["batch"].as_u64().unwrap_or(0) as usize;
    let mut pulled = Vec::new();
    let mut expected = batch;
    let mut end = None;
    while pulled.len() < expected {
        // The server forgets a request when its consumer changes the leader, and says nothing.
        let Ok(message) = timeout(wait + TIMEOUT / 4, messages.next()).await else { break };
        let message = message.ok_or_else(no_response)?;
        match message.status {
            None | Some(StatusCode::OK) => pulled.extend(Delivered::new(message)),
            Some(StatusCode::IDLE_HEARTBEAT) => {}
            Some(status) => {
                // From NATS 2.11 on, a message waits until its delivery is replicated, and a status
                // overtakes it. The status tells how many messages of the batch will not come.
                let unsent =
                    message.headers.as_ref().and_then(|it| it.get("Nats-Pending-Messages"));
                let unsent = unsent.and_then(|it| it.as_str().parse().ok());
                expected = batch.saturating_sub(unsent.unwrap_or(batch));
                end = Some(End::new(status.as_u16(), &message.description.unwrap_or_default()));
            }
        }
    }
    Ok((pulled, end))
}

impl End {
    fn new(status: u16, description: &str) -> Self {
        let batch_max = description.strip_prefix("Exceeded MaxRequestBatch of ");
        if let Some(batch) = batch_max.and_then(|it| it.parse().ok()) {
            return Self::BatchMax(batch);
        }
        match (status, description) {
            (409, "Message Size Exceeds MaxBytes") => Self::TooLarge,
            (404 | 408 | 503, _)
            | (
                409,
                "Batch Completed"
                | "Consumer Deleted"
                | "Exceeded MaxWaiting"
                | "Leadership Change"
                | "Server Shutdown",
            ) => Self::Drained,
            _ => Self::Refused(format!("{status} {description}")),
        }
    }
}

impl Delivered {
    fn new(message: Message) -> Option<Self> {
        let reply = message.reply.as_ref()?.to_string();
        // Newer servers put a domain and an account before the stream.
        let fields: Vec<&str> = reply.split('.').collect();
        let fields = fields.get(if fields.len() > 9 { 4 } else { 2 }..)?;
        let [stream, _, deliveries, sequence, _, time, ..] = fields else { return None };
        let origin = format!("{stream}/{sequence}/{time}");
        let delivery = deliveries.parse().ok()?;
        Some(Self { reply, origin, delivery, message })
    }
}

impl Pulled {
    fn new(Delivered { reply, origin, delivery, message }: Delivered) -> Self {
        let headers = message.headers.iter().flat_map(HeaderMap::iter);
        let headers = headers.filter_map(|(name, it)| Some((name.as_ref(), it.last()?.as_str())));
        let envelope = Envelope::parse(message.payload.into(), headers);
        Self { reply, origin, is_redelivered: delivery > 1, envelope }
    }
}
