//! One connection to NATS, and the requests of the JetStream API.

use std::collections::HashMap;
use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_engine_api::support::runtime_probe::RuntimeProbe;
use althing_engine_api::{Error, ErrorKind, clock};
use async_nats::{Client, HeaderMap, HeaderName, HeaderValue, Request, RequestErrorKind};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::limits::Checked;
use super::reserve::Reserve;
use super::response::{
    ID_IN_PROCESS, interpret, is_full, no_response, no_stream, number, sequence,
};
use crate::broker::{Envelope, TIMEOUT};

/// Maximum number of queues for which a connection remembers a consumer.
const KNOWN_QUEUES_MAX: usize = 10_000;

/// One connection.
pub(super) struct Link {
    pub(super) client: Client,
    /// The start of the subjects of the JetStream API.
    api_prefix: String,
    broken: watch::Sender<bool>,
    runtime: RuntimeProbe,
    /// A consumer of each stream that this connection has sent to.
    consumers: Mutex<HashMap<String, String>>,
    pub(super) checked: Checked,
    pub(super) reserve: Reserve,
}

/// A message in a stream.
pub(super) struct Stored {
    pub(super) sequence: u64,
    /// Identifies the message, also in a stream that is created again.
    pub(super) origin: String,
    pub(super) envelope: Envelope,
}

/// The location of a published message or, for a duplicate, of the first message with its ID.
pub(super) struct Published {
    pub(super) is_new: bool,
    pub(super) stream: String,
    pub(super) sequence: u64,
}

impl Link {
    pub(super) fn new(client: Client, domain: Option<&str>, broken: watch::Sender<bool>) -> Self {
        let api_prefix = domain.map_or_else(|| "$JS.API".to_owned(), |it| format!("$JS.{it}.API"));
        let runtime = RuntimeProbe::current();
        Self {
            client,
            api_prefix,
            broken,
            runtime,
            consumers: Default::default(),
            checked: Default::default(),
            reserve: Default::default(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !*self.broken.borrow() && !self.runtime.is_shut_down()
    }

    /// Returns the subject on which the leader of `consumer` takes requests for messages.
    pub(super) fn pull_subject(&self, consumer: &str) -> String {
        format!("{}.CONSUMER.MSG.NEXT.{consumer}", self.api_prefix)
    }

    /// Calls the JetStream API. Returns `None` if the object is missing, or exists already.
    pub(super) async fn api(&self, call: String, body: Value) -> Result<Option<Value>, Error> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into() };
        interpret(self.request(format!("{}.{call}", self.api_prefix), &[], body).await?)
    }

    /// Stores `body` if the last message on `subject` has the sequence number `version`, and
    /// returns the new one.
    pub(super) async fn swap(
        &self,
        subject: String,
        version: u64,
        body: Vec<u8>,
    ) -> Result<Option<u64>, Error> {
        let condition = ("Nats-Expected-Last-Subject-Sequence".to_owned(), version.to_string());
        let response = interpret(self.request(subject, &[condition], body).await?)?;
        response.map(|it| sequence(&it).ok_or_else(no_response)).transpose()
    }

    /// Succeeds if this server reaches the majority of a stream's replicas, which it shows by
    /// storing an empty message on `subject`. A full stream passes, so that it can be drained.
    pub(super) async fn reach_majority(&self, subject: String) -> Result<(), Error> {
        match interpret(self.request(subject, &[], Vec::new()).await?) {
            Err(error) if is_full(&error) => Ok(()),
            response => response?.as_ref().and_then(sequence).map(drop).ok_or_else(no_response),
        }
    }

    async fn request(
        &self,
        subject: String,
        headers: &[(String, String)],
        body: Vec<u8>,
    ) -> Result<Value, Error> {
        let mut request = Request::new().payload(body.into());
        if !headers.is_empty() {
            let mut map = HeaderMap::new();
            for (name, value) in headers {
                // A header that another client sent may be invalid.
                if let (Ok(name), Ok(value)) =
                    (name.parse::<HeaderName>(), value.parse::<HeaderValue>())
                {
                    map.insert(name, value);
                }
            }
            request = request.headers(map);
        }
        let response =
            self.client.send_request(subject, request).await.map_err(|error| {
                match error.kind() {
                    RequestErrorKind::NoResponders => no_stream(),
                    _ => no_response().with_source(error),
                }
            })?;
        serde_json::from_slice(&response.payload).map_err(|error| {
            Error::new(ErrorKind::Server, "the response is not from JetStream").with_source(error)
        })
    }

    /// Stores a copy, unless the stream knows its `id`. Returns whether it is new.
    pub(super) async fn publish(
        &self,
        subject: String,
        id: Option<String>,
        envelope: &Envelope,
    ) -> Result<bool, Error> {
        let mut headers = envelope.headers();
        let own = || Some(headers.iter().find(|(name, _)| name == "althing-id")?.1.clone());
        // Generated IDs skip deduplication, because the server keeps every ID in memory.
        let id = id.or_else(|| envelope.message.chosen_id().and_then(|_| own()));
        headers.extend(id.map(|id| ("Nats-Msg-Id".to_owned(), id)));
        Ok(self.store(&subject, &headers, &envelope.message.body).await?.is_new)
    }

    /// Stores a message with exactly these headers.
    pub(super) async fn store(
        &self,
        subject: &str,
        headers: &[(String, String)],
        body: &[u8],
    ) -> Result<Published, Error> {
        let start = clock::now();
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
        while clock::since(start) < TIMEOUT / 2 {
            let response = self.request(subject.to_owned(), headers, body.to_vec()).await?;
            // A cluster notes an ID before it stores the message, which can still fail. Meanwhile,
            // NATS 2.10 calls a repetition a duplicate, but has no sequence number for it.
            if response["error"]["err_code"] != ID_IN_PROCESS {
                let response = interpret(response)?.ok_or_else(no_response)?;
                if let Some(sequence) = sequence(&response) {
                    let stream = response["stream"].as_str().unwrap_or_default().to_owned();
                    return Ok(Published {
                        is_new: response["duplicate"] != true,
                        stream,
                        sequence,
                    });
                }
            }
            backoff.pause().await;
        }
        Err(Error::new(ErrorKind::Unknown, "NATS knows the message's ID, but has not stored it")
            .with_hint(
                "check the stream's limits and replicas; NATS 2.10 refuses the ID of a rejected \
                 message for an hour, or until the stream has another leader",
            ))
    }

    /// Reads the message of `stream` that `selector` names.
    pub(super) async fn get(&self, stream: &str, selector: Value) -> Result<Option<Stored>, Error> {
        let response = self.api(format!("STREAM.MSG.GET.{stream}"), selector).await?;
        let Some(message) = response.as_ref().map(|it| &it["message"]) else { return Ok(None) };
        let bytes = |field: &str| {
            let decoded = BASE64_STANDARD.decode(message[field].as_str().unwrap_or_default());
            decoded.map_err(|_| Error::new(ErrorKind::Server, "NATS returns invalid base64"))
        };
        let headers = String::from_utf8_lossy(&bytes("hdrs")?).into_owned();
        let headers = headers.lines().filter_map(|line| line.split_once(':'));
        let envelope = Envelope::parse(bytes("data")?, headers.map(|(n, it)| (n, it.trim())));
        let sequence = number(&message["seq"]);
        let time = message["time"].as_str().unwrap_or("");
        Ok(Some(Stored { sequence, origin: format!("{stream}/{sequence}/{time}"), envelope }))
    }

    /// Returns whether `stream` has a consumer, and waits until that receives new messages.
    pub(super) async fn has_consumer(&self, stream: &str) -> Result<bool, Error> {
        let known = self.consumers.lock().await.get(stream).cloned();
        if let Some(consumer) = known
            && self.is_running(&consumer).await
        {
            return Ok(true);
        }
        // The caller's time limit ends this loop.
        loop {
            self.consumers.lock().await.remove(stream);
            let names = self.api(format!("CONSUMER.NAMES.{stream}"), Value::Null).await?;
            let Some(name) = names.as_ref().and_then(|it| it["consumers"][0].as_str()) else {
                return Ok(false);
            };
            let consumer = format!("{stream}.{name}");
            if self.is_running(&consumer).await {
                let mut consumers = self.consumers.lock().await;
                if consumers.len() < KNOWN_QUEUES_MAX {
                    consumers.insert(stream.to_owned(), consumer);
                }
                return Ok(true);
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns whether `consumer` has a leader. A cluster lists and describes a new consumer before
    /// that consumer receives messages. Only a leader rejects a malformed pull.
    pub(super) async fn is_running(&self, consumer: &str) -> bool {
        let answer = self.client.request(self.pull_subject(consumer), "{".into());
        matches!(timeout(Duration::from_secs(1), answer).await, Ok(Ok(_)))
    }

    /// Sends acknowledgements, each a subject and its body. Returns when the server has them.
    pub(super) async fn acknowledge(&self, mut acks: Vec<(String, String)>) -> Result<(), Error> {
        acks.sort_unstable();
        let mut acks = acks.into_iter().peekable();
        // A consumer handles its acknowledgements in order, so only the last needs a response.
        while let Some((subject, body)) = acks.next() {
            if acks.peek().is_some_and(|(next, _)| consumer_of(next) == consumer_of(&subject)) {
                self.client.publish(subject, body.into()).await.map_err(|_| no_response())?;
            } else {
                self.client.request(subject, body.into()).await.map_err(|_| no_response())?;
            }
        }
        Ok(())
    }

    /// Waits for `requests`. Without a response in time, the connection is never used again.
    pub(super) async fn limit<T>(
        &self,
        requests: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut broken = self.broken.subscribe();
        tokio::select! {
            biased;
            _ = broken.wait_for(|is_broken| *is_broken) => {}
            result = timeout(TIMEOUT, requests) => if let Ok(result) = result {
                return result;
            }
        }
        self.broken.send_replace(true);
        Err(no_response())
    }
}

/// Returns the start of an acknowledgement's subject, which names the stream and the consumer.
fn consumer_of(subject: &str) -> &str {
    let fields = if subject.matches('.').count() > 8 { 5 } else { 3 };
    subject.match_indices('.').nth(fields).map_or(subject, |(end, _)| &subject[..end])
}
