//! Pulls from a durable consumer on demand, and tells it that the held messages are in progress.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{GroupName, Message};
use althing_engine_api::{Error, clock};
use althing_macros::prove_send_once;
use async_nats::HeaderMap;
use async_trait::async_trait;
use percent_encoding::percent_decode_str;
use tokio::sync::watch;
use tokio::time::sleep;

use super::durable::Durable;
use super::{ID, OWN_ID, Shared, check_subject, is_reserved, limit, store};
use crate::broker::existing::{BrokerReader, Dead, Finish, Holdings, Received, text};
use crate::nats::pull::{Delivered, pull_plain};

/// The longest wait of a pull, which is never cancelled: its messages would wait for `ack_wait`.
const PULL_WAIT: Duration = Duration::from_millis(300);
/// The shortest interval of pulls that find nothing. The server can refuse to let one wait.
const PULL_INTERVAL: Duration = Duration::from_millis(100);
/// A pull does not show a deleted or changed consumer, so a reader looks at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A received message.
#[derive(Clone, Debug)]
pub(crate) struct Reply {
    /// The subject for acknowledgements.
    subject: String,
    origin: String,
}

#[derive(Debug)]
pub(crate) struct Reader {
    task: Arc<Task>,
    /// Closed when the task has ended.
    running: watch::Receiver<()>,
}

#[derive(Debug)]
struct Task {
    shared: Arc<Shared>,
    queue: String,
    durable: Durable,
    holdings: Arc<Holdings<Reply>>,
}

impl Reader {
    pub(super) fn start(
        shared: Arc<Shared>,
        group: &GroupName,
        durable: Durable,
        holdings: Arc<Holdings<Reply>>,
    ) -> Self {
        holdings.report(Ok(()));
        let task = Arc::new(Task { shared, queue: group.queue().to_owned(), durable, holdings });
        let (alive, running) = watch::channel(());
        let own = task.clone();
        althing_spawn::task(async move {
            tokio::select! {
                () = own.keep_pulling() => {}
                never = own.keep_confirming() => match never {},
            }
            // Releases the held messages now. If this fails, they are redelivered after `ack_wait`.
            let _ = own.tell_all("-NAK").await;
            drop(alive);
        });
        Self { task, running }
    }
}

impl Task {
    async fn keep_pulling(&self) {
        let mut checked_at = Some(clock::now());
        let has_room = |held| held == 0 || !self.holdings.is_ordered;
        loop {
            let wanted = tokio::select! {
                biased;
                () = self.holdings.closed() => return,
                wanted = self.holdings.demand(has_room) => wanted,
            };
            let start = clock::now();
            let must_check = checked_at.is_none_or(|time| clock::since(time) > CHECK_INTERVAL);
            let found = self.pull(wanted, must_check).await;
            match found {
                Ok(_) if must_check => checked_at = Some(start),
                Ok(_) => {}
                Err(_) => checked_at = None,
            }
            let is_empty = !matches!(found, Ok(1..));
            self.holdings.report(found.map(drop));
            if is_empty {
                sleep(PULL_INTERVAL.saturating_sub(clock::since(start))).await;
            }
        }
    }

    /// Returns the number of new messages.
    async fn pull(&self, wanted: usize, must_check: bool) -> Result<usize, Error> {
        let link = self.shared.connector.link().await?;
        let session = self.holdings.session_timeout();
        if must_check {
            limit(&link, self.durable.restore(&link, session)).await?;
        }
        let start = clock::now();
        let path = self.durable.path();
        let mut pulled = Vec::new();
        for delivered in limit(&link, pull_plain(&link, &path, wanted, PULL_WAIT)).await? {
            let is_at_limit = self.durable.is_at_limit(delivered.delivery);
            let received = self.open(delivered);
            if !is_at_limit || !self.rescue(&received).await {
                pulled.push(received);
            }
        }
        // If this process was paused for a lease, another consumer may have the messages by now.
        if clock::since(start) > self.holdings.settings.lease {
            return Ok(0);
        }
        if pulled.iter().any(|it| it.is_redelivered) {
            let held = self.holdings.handles();
            pulled.retain(|it| held.iter().all(|reply| reply.origin != it.handle.origin));
        }
        if self.holdings.count() == 0 {
            self.holdings.confirm(start);
        }
        let count = pulled.len();
        self.holdings.add(pulled);
        Ok(count)
    }

    /// Moves a message to `dead-to`. Returns whether it did.
    async fn rescue(&self, Received { handle, message, .. }: &Received<Reply>) -> bool {
        let Dead::Copy(to) = &self.shared.settings.options.dead else { return false };
        let to = to.name(&self.queue);
        let headers = self.holdings.limit_headers(message);
        let headers = headers.each_ref().map(|(name, value)| (*name, value.as_str()));
        let is_copied =
            self.holdings.rescue(message, &to, || self.copy(message, &to, &headers)).await;
        if is_copied {
            // No retry, which would delay the batch: `max_deliver` ends the original anyway.
            let _ = self.tell(vec![(handle.subject.clone(), "+ACK".to_owned())]).await;
        }
        is_copied
    }

    async fn copy(
        &self,
        message: &Message,
        subject: &str,
        more: &[(&str, &str)],
    ) -> Result<(), Error> {
        check_subject(subject, false)?;
        let link = self.shared.connector.link().await?;
        let mut headers = self.shared.headers(message)?;
        // Avoids `Nats-Msg-Id`, because the original's stream would drop the copy as a duplicate.
        headers.extend(message.id.clone().map(|id| (OWN_ID.to_owned(), id)));
        headers.extend(more.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
        limit(&link, store(&link, subject, &headers, message)).await.map(drop)
    }

    async fn keep_confirming(&self) -> Infallible {
        loop {
            sleep(self.holdings.confirm_interval()).await;
            let start = clock::now();
            // Checks for a lapse locally, because the server accepts `+WPI` even for a message that
            // it has given to another consumer.
            let is_told = !self.holdings.has_lapsed() && self.tell_all("+WPI").await == Some(true);
            match self.holdings.has_lapsed() {
                true => self.holdings.clear(),
                false if is_told => self.holdings.confirm(start),
                false => {}
            }
        }
    }

    /// Returns whether the server has answered, or `None` if no message is held.
    async fn tell_all(&self, word: &str) -> Option<bool> {
        let replies = self.holdings.handles().into_iter().map(|it| (it.subject, word.to_owned()));
        let replies = Some(replies.collect::<Vec<_>>()).filter(|it| !it.is_empty())?;
        Some(self.tell(replies).await.is_ok())
    }

    async fn tell(&self, replies: Vec<(String, String)>) -> Result<(), Error> {
        let link = self.shared.connector.link().await?;
        limit(&link, link.acknowledge(replies)).await
    }

    fn open(&self, delivered: Delivered) -> Received<Reply> {
        let Delivered { reply, origin, delivery, message: raw } = delivered;
        let settings = &self.shared.settings;
        let mut message = Message::new(raw.payload);
        let mut ids = [None, None];
        let headers = raw.headers.iter().flat_map(HeaderMap::iter);
        for (name, value) in headers.filter_map(|(name, it)| Some((name.as_ref(), it.last()?))) {
            match (name, value.as_str().as_bytes()) {
                (_, []) if name == ID => {}
                (OWN_ID, id) => ids[0] = Some(text(id)),
                (ID, id) => ids[1] = Some(text(id)),
                (name, value) if !is_reserved(name) => {
                    settings.fields.read(&mut message, name, value)
                }
                _ => {}
            }
        }
        let position = || format!("{}{origin}", Message::GENERATED_ID_PREFIX);
        let id = [message.id.take()].into_iter().chain(ids).flatten().next();
        message.id = Some(id.unwrap_or_else(position));
        let token = settings.subject.as_ref().and_then(|it| it.key_in(&self.queue, &raw.subject));
        let key =
            token.filter(|it| !it.is_empty()).map(|it| percent_decode_str(it).collect::<Vec<_>>());
        message.key = message.key.take().or_else(|| key.as_deref().map(text));
        Received { handle: Reply { subject: reply, origin }, message, is_redelivered: delivery > 1 }
    }
}

#[async_trait]
#[prove_send_once]
impl BrokerReader for Reader {
    type Handle = Reply;

    async fn finish(&self, messages: Vec<(Reply, Finish)>) -> Result<(), Error> {
        let word = |finish| if finish == Finish::Reject { "+TERM" } else { "+ACK" };
        let replies =
            messages.into_iter().map(|(it, finish)| (it.subject, word(finish).to_owned()));
        self.task.tell(replies.collect()).await
    }

    async fn copy(
        &self,
        _: &Reply,
        message: &Message,
        subject: &str,
        more: &[(&str, &str)],
    ) -> Result<(), Error> {
        self.task.copy(message, subject, more).await
    }

    async fn stopped(&self) {
        let _ = self.running.clone().changed().await;
    }
}
