//! Lists and replays dead messages. AMQP can read a message only by receiving it, so a scan
//! receives all and returns those that stay.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
use althing_engine_api::{Error, ErrorKind};
use tokio::sync::Notify;

use super::link::Link;
use super::subscriber::Subscriber;
use super::topology::{DEAD, Group};
use crate::broker::Envelope;

/// Returns the first dead messages whose cursor exceeds `after`.
pub(super) async fn list(
    link: &Link,
    group: &Group,
    after: u64,
    limit: usize,
) -> Result<Vec<(u64, Envelope)>, Error> {
    let mut scan = Scan::start(link, group, false).await?;
    let mut page = BTreeMap::new();
    let mut bytes = 0;
    let mut end = u64::MAX;
    while let Some((tag, envelope)) = scan.next().await? {
        // A message that another client put here has no serial.
        let cursor = if envelope.serial == 0 { tag } else { envelope.serial };
        if after < cursor && cursor < end {
            bytes += envelope.message.size();
            page.insert(cursor, envelope);
        }
        while page.len() > limit || bytes > BATCH_BYTES_MAX && page.len() > 1 {
            let (cursor, last) = page.pop_last().expect("the page is not empty");
            (bytes, end) = (bytes - last.message.size(), cursor);
        }
    }
    scan.finish().await.map(|()| page.into_iter().collect())
}

/// Makes all dead messages ready, or those with `id`. Returns their number.
pub(super) async fn replay(link: &Link, group: &Group, id: Option<&str>) -> Result<u64, Error> {
    let mut scan = Scan::start(link, group, id.is_none()).await?;
    let mut tags = Vec::new();
    let mut copies = Vec::new();
    let mut count = 0;
    while let Some((tag, envelope)) = scan.next().await? {
        if id.is_none() || envelope.message.id.as_deref() == id {
            tags.push(tag);
            copies.push(envelope.into_replayed());
        }
        if scan.remaining == 0 || tags.len() == BATCH_MESSAGES_MAX / 10 {
            count += tags.len() as u64;
            link.limit(group.store(&scan.subscriber.channel, &std::mem::take(&mut copies))).await?;
            link.limit(scan.subscriber.acknowledge(std::mem::take(&mut tags))).await?;
        }
    }
    scan.finish().await.map(|()| count)
}

/// Receives the messages that are dead at its start.
struct Scan<'a> {
    link: &'a Link,
    subscriber: Subscriber,
    arrived: Arc<Notify>,
    remaining: u64,
}

impl<'a> Scan<'a> {
    async fn start(link: &'a Link, group: &Group, takes_all: bool) -> Result<Self, Error> {
        let arrived = Arc::new(Notify::new());
        let mut subscriber = link.limit(Subscriber::open(link, &arrived)).await?;
        // Waits for other scans to end, because their unacknowledged messages are invisible here.
        let mut depth = link.limit(group.depth(&subscriber.channel, DEAD)).await?;
        for _ in 0..500 {
            if depth.1 == 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            depth = link.limit(group.depth(&subscriber.channel, DEAD)).await?;
        }
        let (remaining, 0) = depth else {
            let message = format!("another client is reading the dead messages of {}", group.0);
            return Err(Error::new(ErrorKind::Unreachable, message));
        };
        let prefetch = if takes_all { remaining.min(BATCH_MESSAGES_MAX as u64) } else { remaining };
        let Ok(prefetch) = u16::try_from(prefetch) else {
            let message = format!("RabbitMQ cannot search {remaining} dead messages, only 65,535");
            return Err(Error::new(ErrorKind::Unsupported, message)
                .with_hint("replay or purge all of them"));
        };
        if prefetch > 0 {
            link.limit(subscriber.consume(group.part(DEAD), prefetch)).await?;
        }
        Ok(Self { link, subscriber, arrived, remaining })
    }

    async fn next(&mut self) -> Result<Option<(u64, Envelope)>, Error> {
        while self.remaining > 0 {
            if let Some((tag, envelope, _)) = self.subscriber.next()? {
                self.remaining -= 1;
                return Ok(Some((tag, envelope)));
            }
            let arrival = async {
                self.arrived.notified().await;
                Ok(())
            };
            self.link.limit(arrival).await?;
        }
        Ok(None)
    }

    async fn finish(self) -> Result<(), Error> {
        self.link.limit(self.subscriber.close()).await
    }
}
