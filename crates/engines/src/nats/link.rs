//! Connections to NATS, and the requests of the JetStream API.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::BATCH_BYTES_MAX;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use async_nats::{
    Client, ConnectErrorKind, ConnectOptions, Event, HeaderMap, HeaderName, HeaderValue, Message,
    Request, RequestErrorKind, StatusCode,
};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::StreamExt as _;
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::broker::{Envelope, TIMEOUT};
use crate::pem;
use crate::runtime_probe::RuntimeProbe;

/// The codes of JetStream's errors for a consumer, message or stream that does not exist.
const NOT_FOUND: [u64; 4] = [10014, 10037, 10043, 10059];
/// The codes for a consumer or stream that exists, and for a failed compare-and-swap.
const CONFLICT: [u64; 5] = [10013, 10058, 10071, 10148, 10164];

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
        Ok(Link { client, broken, runtime: RuntimeProbe::current() })
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("servers", &self.servers).finish_non_exhaustive()
    }
}

/// One connection.
pub(super) struct Link {
    pub(super) client: Client,
    broken: watch::Sender<bool>,
    runtime: RuntimeProbe,
}

/// A message in a stream.
pub(super) struct Stored {
    pub(super) sequence: u64,
    /// Identifies the message, also in a stream that is created again.
    pub(super) origin: String,
    pub(super) envelope: Envelope,
}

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

impl Link {
    /// Calls the JetStream API. Returns `None` if the object is missing, or exists already.
    pub(super) async fn api(&self, call: String, body: Value) -> Result<Option<Value>, Error> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into() };
        self.request(format!("$JS.API.{call}"), Vec::new(), body).await
    }

    /// Stores a message. Returns the acknowledgement, or `None` if a compare-and-swap fails.
    pub(super) async fn request(
        &self,
        subject: String,
        headers: Vec<(String, String)>,
        body: Vec<u8>,
    ) -> Result<Option<Value>, Error> {
        let mut request = Request::new().payload(body.into());
        if !headers.is_empty() {
            let mut map = HeaderMap::new();
            for (name, value) in &headers {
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
                    RequestErrorKind::NoResponders => Error::new(
                        ErrorKind::Server,
                        "JetStream or one of its streams is unavailable",
                    )
                    .with_hint("start the server with `--jetstream`, and check its log"),
                    _ => no_response().with_source(error),
                }
            })?;
        let response: Value = serde_json::from_slice(&response.payload).map_err(|error| {
            Error::new(ErrorKind::Server, "the response is not from JetStream").with_source(error)
        })?;
        match response["error"]["err_code"].as_u64() {
            _ if response["error"].is_null() => Ok(Some(response)),
            Some(code) if NOT_FOUND.contains(&code) || CONFLICT.contains(&code) => Ok(None),
            _ => {
                let cause = response["error"]["description"].as_str().unwrap_or_default();
                Err(Error::new(ErrorKind::Server, format!("NATS rejects the request: {cause}")))
            }
        }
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
        let id = id.or_else(own);
        headers.extend(id.map(|id| ("Nats-Msg-Id".to_owned(), id)));
        let stored = self.request(subject, headers, envelope.message.body).await?;
        Ok(stored.ok_or_else(no_response)?["duplicate"] != true)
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

    /// Receives up to `limit` messages, and waits up to `wait` for the first.
    pub(super) async fn pull(
        &self,
        consumer: &str,
        limit: usize,
        wait: Duration,
    ) -> Result<Vec<Pulled>, Error> {
        let inbox = self.client.new_inbox();
        let mut messages = self.client.subscribe(inbox.clone()).await.map_err(|_| no_response())?;
        let (subject, expires) = (format!("$JS.API.CONSUMER.MSG.NEXT.{consumer}"), wait.as_nanos());
        let request = json!({
            "batch": limit, "max_bytes": BATCH_BYTES_MAX, "no_wait": true, "expires": expires as u64
        });
        let sent = self.client.publish_with_reply(subject, inbox, request.to_string().into());
        sent.await.map_err(|_| no_response())?;
        let mut pulled = Vec::new();
        while pulled.len() < limit {
            // The server forgets a request when its consumer changes the leader, and says nothing.
            let Ok(message) = timeout(wait + TIMEOUT / 4, messages.next()).await else { break };
            let message = message.ok_or_else(no_response)?;
            if message.status.is_some_and(|status| status != StatusCode::OK) {
                break;
            }
            pulled.extend(Pulled::new(message));
        }
        Ok(pulled)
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

impl Pulled {
    fn new(message: Message) -> Option<Self> {
        let reply = message.reply?.to_string();
        // Newer servers put a domain and an account before the stream.
        let fields: Vec<&str> = reply.split('.').collect();
        let fields = fields.get(if fields.len() > 9 { 4 } else { 2 }..)?;
        let [stream, _, deliveries, sequence, _, time, ..] = fields else { return None };
        let (origin, is_redelivered) = (format!("{stream}/{sequence}/{time}"), *deliveries != "1");
        let headers = message.headers.iter().flat_map(HeaderMap::iter);
        let headers = headers.filter_map(|(name, it)| Some((name.as_ref(), it.last()?.as_str())));
        let envelope = Envelope::parse(message.payload.into(), headers);
        Some(Self { reply, origin, is_redelivered, envelope })
    }
}

/// Returns the start of an acknowledgement's subject, which names the stream and the consumer.
fn consumer_of(subject: &str) -> &str {
    let fields = if subject.matches('.').count() > 8 { 5 } else { 3 };
    subject.match_indices('.').nth(fields).map_or(subject, |(end, _)| &subject[..end])
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn no_response() -> Error {
    Error::new(ErrorKind::Unknown, "NATS does not respond")
        .with_hint("check the server, and the user's rights on `althing.>` and `$JS.>`")
}
