//! Queues on streams that exist: `nats://host?subject=NAME` and `?stream=NAME`.

mod durable;
mod naming;
mod reader;

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{Counts, GroupName, Message, QueueGuarantees};
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::join_all;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;
use tokio::time::timeout;

use self::durable::Durable;
use self::reader::{Reader, Reply};
use super::connector::Connector;
use super::link::{Link, Published};
use super::response::{NO_RESPONDERS, TOO_LARGE, code, number};
use crate::broker::Waves;
use crate::broker::existing::{self, Broker, Existing, Fields, Holdings, Options, Template};

/// The characters to escape so that a key is one token of a subject.
const NO_TOKEN: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'.').add(b'*').add(b'>');
/// The header in which JetStream and its clients expect an ID.
const ID: &str = "Nats-Msg-Id";
/// The header that keeps a message's ID if [`ID`] must be different or absent.
const OWN_ID: &str = "althing-id";
/// The wait for a request that a sender may lack the right to. NATS then never responds.
const OPTIONAL_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Settings {
    subject: Option<Template>,
    stream: Option<Template>,
    fields: Fields,
    options: Options,
    /// Where a new durable consumer starts.
    starts_at_end: bool,
}

impl Settings {
    /// Returns `None` if the URL names neither a subject nor a stream.
    pub(super) fn take(url: &mut EngineUrl) -> Result<Option<Self>, Error> {
        let subject = Template::take(url, "subject")?;
        let stream = Template::take(url, "stream")?;
        if subject.is_none() && stream.is_none() {
            return Ok(None);
        }
        let stream = stream.map(Template::without_key).transpose()?;
        let [id, key] = [("id-header", ""), ("key-header", "key")]
            .map(|(option, default)| Fields::take(url, option, default));
        let options = Options::take(url)?;
        let starts_at_end = existing::take_start(url)?;
        if let Some(subject) = &subject {
            check_subject(&subject.fill("queue", "*"), true)?;
        }
        Ok(Some(Self { subject, stream, fields: Fields { id, key }, options, starts_at_end }))
    }
}

fn check_subject(subject: &str, allows_wildcards: bool) -> Result<(), Error> {
    let is_valid = |token: &str| match token {
        "*" | ">" => allows_wildcards,
        _ => !token.is_empty() && !token.contains(|c: char| c <= ' ' || c == '*' || c == '>'),
    };
    subject.split('.').all(is_valid).then_some(()).ok_or_else(|| {
        Error::new(ErrorKind::Input, format!("invalid subject {subject:?}")).with_hint(
            "separate tokens without spaces by dots; `{key}` is a whole token, and only a consumer \
             can have wildcards",
        )
    })
}

/// `own` has the guarantees of Althing's own queues on this server.
pub(super) fn open(
    connector: Arc<Connector>,
    own: QueueGuarantees,
    settings: Settings,
) -> Existing<Streams> {
    let guarantees = QueueGuarantees {
        message_bytes_max: own.message_bytes_max,
        weaknesses: own.weaknesses,
        ..existing::guarantees(own.lease.1)
    };
    let options = settings.options.clone();
    Existing { broker: Streams(Arc::new(Shared { connector, settings })), options, guarantees }
}

#[derive(Debug)]
pub(super) struct Streams(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    connector: Arc<Connector>,
    settings: Settings,
}

impl Shared {
    fn headers(&self, message: &Message) -> Result<Vec<(String, String)>, Error> {
        let headers =
            self.settings.fields.headers(message)?.map(|(name, value)| match is_reserved(name) {
                true => {
                    Err(Error::new(ErrorKind::Input, format!("NATS reserves the header `{name}`")))
                }
                false => Ok((name.to_owned(), value.to_owned())),
            });
        headers.collect()
    }

    /// Returns whether the message is new.
    async fn send(
        &self,
        link: &Link,
        (template, queue): (&Template, &str),
        message: &Message,
    ) -> Result<bool, Error> {
        let token = message.key.as_deref().map(|it| utf8_percent_encode(it, NO_TOKEN).to_string());
        let subject = template.address(queue, token.as_deref())?;
        let mut headers = self.headers(message)?;
        headers.extend(message.id.clone().map(|id| (ID.to_owned(), id)));
        let Published { is_new, stream, sequence } =
            store(link, &subject, &headers, message).await?;
        let Some(id) = message.chosen_id().filter(|_| !is_new && template.has_queue()) else {
            return Ok(is_new);
        };
        // IDs are unique per queue, but a stream deduplicates across all its subjects. So this
        // checks whether the earlier message has the same subject.
        let first = link.api(format!("STREAM.MSG.GET.{stream}"), json!({ "seq": sequence }));
        let first = timeout(OPTIONAL_WAIT, first).await.ok().and_then(Result::ok).flatten();
        let first = first.as_ref().and_then(|it| it["message"]["subject"].as_str());
        if first.is_some_and(|it| it == subject) {
            return Ok(false);
        }
        headers.pop();
        headers
            .extend([(ID.to_owned(), format!("{queue}:{id}")), (OWN_ID.to_owned(), id.to_owned())]);
        Ok(store(link, &subject, &headers, message).await?.is_new)
    }
}

fn is_reserved(header: &str) -> bool {
    header.get(..5).is_some_and(|start| start.eq_ignore_ascii_case("nats-"))
}

async fn store(
    link: &Link,
    subject: &str,
    headers: &[(String, String)],
    message: &Message,
) -> Result<Published, Error> {
    link.store(subject, headers, &message.body).await.map_err(|error| match code(&error) {
        Some(NO_RESPONDERS) => {
            Error::new(ErrorKind::Server, format!("no stream takes the subject `{subject}` now"))
                .with_hint("add it to a stream, or correct the URL; in a cluster, check its stream")
        }
        Some(TOO_LARGE) => {
            error.with_kind(ErrorKind::Input).with_hint("raise the stream's `max_msg_size`")
        }
        _ => error,
    })
}

/// Like [`Link::limit`], with the rights that this mode needs.
async fn limit<T>(
    link: &Link,
    requests: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    link.limit(requests).await.map_err(|error| match error.kind() {
        ErrorKind::Unknown => {
            error.with_hint("check the server, and the user's rights on the subject")
        }
        _ => error,
    })
}

#[async_trait]
#[prove_send_once]
impl Broker for Streams {
    type BrokerReader = Reader;

    async fn send(&self, queue: &str, messages: &[Message]) -> Result<u64, Error> {
        // A bad URL gives `NotFound`. With `Input`, an outbox relay would blame the messages and
        // set them aside.
        let template = self.0.settings.subject.as_ref().ok_or_else(|| {
            Error::new(ErrorKind::NotFound, "the URL has no subject to send to")
                .with_hint("add `subject=NAME`")
        })?;
        let checked = check_subject(&template.fill(queue, "key"), false);
        checked.map_err(|error| error.with_kind(ErrorKind::NotFound))?;
        let link = self.0.connector.link().await?;
        let mut waves = Waves::new(messages);
        while let Some(wave) = waves.next_wave() {
            let sends = wave.iter().map(|message| self.0.send(&link, (template, queue), message));
            waves.record(limit(&link, async { Ok(join_all(sends).await) }).await)?;
        }
        Ok(waves.duplicates)
    }

    async fn find(&self, group: &GroupName) -> Result<(), Error> {
        let link = self.0.connector.link().await?;
        limit(&link, Durable::find(&link, &self.0.settings, group)).await.map(drop)
    }

    async fn prepare(&self, group: &GroupName) -> Result<(), Error> {
        let link = self.0.connector.link().await?;
        let settings = &self.0.settings;
        let prepared =
            async { Durable::find(&link, settings, group).await?.prepare(&link, None).await };
        limit(&link, prepared).await
    }

    async fn counts(&self, group: &GroupName) -> Result<Counts, Error> {
        let link = self.0.connector.link().await?;
        let settings = &self.0.settings;
        let info = async { Durable::find(&link, settings, group).await?.locate(&link).await };
        let info = limit(&link, info).await?.ok_or_else(|| {
            Error::new(ErrorKind::NotFound, format!("the stream has no consumer for {group}"))
                .with_hint("`althing queue create` or the first consumer creates it")
        })?;
        let ready = number(&info["num_pending"]);
        let leased = number(&info["num_ack_pending"]);
        Ok(Counts { ready, leased, ..Counts::default() })
    }

    async fn read(
        &self,
        group: &GroupName,
        holdings: Arc<Holdings<Reply>>,
    ) -> Result<Reader, Error> {
        let link = self.0.connector.link().await?;
        let mut durable = limit(&link, Durable::find(&link, &self.0.settings, group)).await?;
        limit(&link, durable.prepare(&link, Some(holdings.session_timeout()))).await?;
        Ok(Reader::start(self.0.clone(), group, durable, holdings))
    }
}
