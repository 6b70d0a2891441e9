//! Connections to NATS, and the requests of the JetStream API.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::backoff::Backoff;
use althing_engine_api::{EngineUrl, Error, ErrorKind, clock};
use async_nats::{
    Client, ConnectErrorKind, ConnectOptions, Event, HeaderMap, HeaderName, HeaderValue, Request,
    RequestErrorKind,
};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::limits::Checked;
use crate::broker::{Envelope, TIMEOUT};
use crate::pem;
use crate::runtime_probe::RuntimeProbe;

/// The codes of JetStream's errors for a consumer, message or stream that does not exist.
const NOT_FOUND: [u64; 4] = [10014, 10037, 10043, 10059];
/// The codes for a consumer or stream that exists, and for a failed compare-and-swap.
const CONFLICT: [u64; 5] = [10013, 10058, 10071, 10148, 10164];
/// The codes for a server, an account or a stream that is full.
const FULL: [u64; 4] = [10002, 10023, 10047, 10077];
/// The code for a message whose ID belongs to one that the cluster has not stored yet.
const ID_IN_PROCESS: u64 = 10158;
/// The message of the error for a subject that no stream takes.
pub(super) const NO_RESPONDERS: &str = "JetStream or one of its streams is unavailable";
/// Maximum number of queues for which a connection remembers a consumer.
const KNOWN_QUEUES_MAX: usize = 10_000;

/// Replaces a broken connection. The client library would resend its buffer on the next one,
/// long after the requests have failed.
pub(super) struct Connector {
    servers: Vec<String>,
    login: (Option<String>, Option<String>),
    requires_tls: bool,
    /// The files of the options `ca`, `cert` and `key`.
    files: [Option<String>; 3],
    link: Mutex<Option<Arc<Link>>>,
}

impl Connector {
    pub(super) fn new(url: &mut EngineUrl) -> Result<Self, Error> {
        let mut file = |option, label| {
            let path = url.take(option);
            path.as_ref().map(|path| pem::read(path, option, label)).transpose().map(|_| path)
        };
        let files = [file("ca", "CERTIFICATE")?, file("cert", "CERTIFICATE")?, file("key", "KEY")?];
        if files[1].is_some() != files[2].is_some() {
            return Err(Error::new(ErrorKind::Input, "the URL needs both `cert` and `key`"));
        }
        if url.hosts().is_empty() || !url.path().is_empty() {
            return Err(Error::new(ErrorKind::Input, "the URL needs a server, and no path")
                .with_hint("write `nats://user:password@host:4222`"));
        }
        Ok(Self {
            servers: url.hosts().iter().map(|host| host.with_port(4222)).collect(),
            login: (url.user().map(str::to_owned), url.password().map(str::to_owned)),
            requires_tls: url.take_parsed("tls")?.unwrap_or(false) || files != [None, None, None],
            files,
            link: Mutex::default(),
        })
    }

    pub(super) async fn link(&self) -> Result<Arc<Link>, Error> {
        let mut link = self.link.lock().await;
        let is_open = |link: &Arc<Link>| !*link.broken.borrow() && !link.runtime.is_shut_down();
        let open = match link.take().filter(is_open) {
            Some(open) => open,
            None => Arc::new(self.connect().await?),
        };
        Ok(link.insert(open).clone())
    }

    async fn connect(&self) -> Result<Link, Error> {
        let broken = watch::Sender::new(false);
        let signal = broken.clone();
        let mut options = ConnectOptions::new()
            .name("althing")
            .require_tls(self.requires_tls)
            .max_reconnects(self.servers.len())
            .request_timeout(None)
            .event_callback(move |event| {
                if matches!(event, Event::Disconnected | Event::Closed) {
                    signal.send_replace(true);
                }
                std::future::ready(())
            });
        options = match self.login.clone() {
            (Some(user), Some(password)) => options.user_and_password(user, password),
            (None, Some(token)) => options.token(token),
            (Some(_), None) => {
                return Err(Error::new(ErrorKind::Input, "the URL has a user without a password")
                    .with_hint("write a token as `nats://:token@host`"));
            }
            (None, None) => options,
        };
        if let [Some(ca), ..] = &self.files {
            options = options.add_root_certificates(ca.into());
        }
        if let [_, Some(cert), Some(key)] = &self.files {
            options = options.add_client_certificate(cert.into(), key.into());
        }
        let client = options.connect(&self.servers).await.map_err(|error| {
            let kind = match error.kind() {
                ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => {
                    ErrorKind::Denied
                }
                _ => ErrorKind::Unreachable,
            };
            let message = format!("cannot connect to NATS at {}", self.servers.join(","));
            Error::new(kind, message).with_source(error)
        })?;
        let (consumers, checked) = Default::default();
        Ok(Link { client, broken, runtime: RuntimeProbe::current(), consumers, checked })
    }
}

althing_engine_api::debug_fields!(Connector, servers);

/// One connection.
pub(super) struct Link {
    pub(super) client: Client,
    broken: watch::Sender<bool>,
    runtime: RuntimeProbe,
    /// A consumer of each stream that this connection has sent to.
    consumers: Mutex<HashMap<String, String>>,
    pub(super) checked: Checked,
}

/// A message in a stream.
pub(super) struct Stored {
    pub(super) sequence: u64,
    /// Identifies the message, also in a stream that is created again.
    pub(super) origin: String,
    pub(super) envelope: Envelope,
}

/// Where a stream has a message that was sent, or the first one with its ID.
pub(super) struct Published {
    pub(super) is_new: bool,
    pub(super) stream: String,
    pub(super) sequence: u64,
}

impl Link {
    /// Calls the JetStream API. Returns `None` if the object is missing, or exists already.
    pub(super) async fn api(&self, call: String, body: Value) -> Result<Option<Value>, Error> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into() };
        interpret(self.request(format!("$JS.API.{call}"), &[], body).await?)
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
        let response = self.request(subject, &[], Vec::new()).await?;
        if FULL.contains(&number(&response["error"]["err_code"])) {
            return Ok(());
        }
        interpret(response)?.as_ref().and_then(sequence).map(drop).ok_or_else(no_response)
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
                    RequestErrorKind::NoResponders => Error::new(ErrorKind::Server, NO_RESPONDERS)
                        .with_hint("start the server with `--jetstream`, and check its log"),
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
        envelope: Envelope,
    ) -> Result<bool, Error> {
        let mut headers = envelope.headers();
        let own = || Some(headers.iter().find(|(name, _)| name == "althing-id")?.1.clone());
        // The server keeps each ID in memory for an hour, which a generated one does not need.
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
        let (sequence, time) = (number(&message["seq"]), message["time"].as_str().unwrap_or(""));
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

    /// Returns whether `consumer` has a leader. A cluster lists and describes a new consumer
    /// earlier, while that still misses new messages. Only a leader rejects a malformed pull.
    pub(super) async fn is_running(&self, consumer: &str) -> bool {
        let answer = self.client.request(super::pull::subject(consumer), "{".into());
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

/// Returns `None` if an object is missing or exists already, or if a compare-and-swap has failed.
fn interpret(response: Value) -> Result<Option<Value>, Error> {
    match response["error"]["err_code"].as_u64() {
        _ if response["error"].is_null() => Ok(Some(response)),
        Some(code) if NOT_FOUND.contains(&code) || CONFLICT.contains(&code) => Ok(None),
        _ => {
            let cause = response["error"]["description"].as_str().unwrap_or_default();
            Err(Error::new(ErrorKind::Server, format!("NATS rejects the request: {cause}")))
        }
    }
}

/// Returns where a stream has stored a message. Nothing else in a response shows that it has.
fn sequence(acknowledgement: &Value) -> Option<u64> {
    acknowledgement["seq"].as_u64().filter(|sequence| *sequence > 0)
}

/// Returns the start of an acknowledgement's subject, which names the stream and the consumer.
fn consumer_of(subject: &str) -> &str {
    let fields = if subject.matches('.').count() > 8 { 5 } else { 3 };
    subject.match_indices('.').nth(fields).map_or(subject, |(end, _)| &subject[..end])
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

pub(super) fn no_response() -> Error {
    Error::new(ErrorKind::Unknown, "NATS does not respond")
        .with_hint("check the server, and the user's rights on `althing.>` and `$JS.>`")
}
