//! Counts and purges a group. AMQP does not reveal the messages that consumers have, so this asks
//! the consumers.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::Counts;
use althing_engine_api::{Error, ErrorKind, clock};
use lapin::{BasicProperties, Channel};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::link::{Link, failed};
use super::subscriber::Subscriber;
use super::topology::{DEAD, Group, KEYED, READY, WAITS};
use crate::broker::TIMEOUT;

/// The request to delete all messages that are not leased.
pub(super) const PURGE: &str = "purge";
const COUNT: &str = "count";
/// RabbitMQ's name for replies to the sending channel.
const REPLY_TO: &str = "amq.rabbitmq.reply-to";
/// The time after which a request is repeated, because a consumer may have left.
const ROUND: Duration = Duration::from_secs(1);

pub(super) async fn counts(link: &Link, channel: &Channel, group: &Group) -> Result<Counts, Error> {
    // Reads the depths before and after, because counting a moving message twice is better than
    // missing it.
    let before = link.limit(depths(channel, group)).await?;
    let mut counts = ask(link, group, COUNT).await?;
    let after = link.limit(depths(channel, group)).await?;
    counts.ready += before.ready.max(after.ready);
    counts.delayed += before.delayed.max(after.delayed);
    counts.dead = after.dead;
    Ok(Counts { sent: counts.unfinished() + counts.dead, ..counts })
}

/// Deletes the ready and delayed messages, and returns their number.
pub(super) async fn purge(link: &Link, channel: &Channel, group: &Group) -> Result<u64, Error> {
    let mut count = 0;
    for part in WAITS.map(|(part, _)| part).into_iter().chain([READY, KEYED]) {
        count += link.limit(purge_part(channel, group, part)).await?;
    }
    Ok(count + ask(link, group, PURGE).await?.purged)
}

pub(super) async fn purge_part(channel: &Channel, group: &Group, part: &str) -> Result<u64, Error> {
    channel.queue_purge(group.part(part), Default::default()).await.map(u64::from).map_err(failed)
}

async fn depths(channel: &Channel, group: &Group) -> Result<Counts, Error> {
    let mut counts = Counts::default();
    for (part, _) in WAITS {
        counts.delayed += group.depth(channel, part).await?.0;
    }
    for part in [READY, KEYED] {
        counts.ready += group.depth(channel, part).await?.0;
    }
    Ok(Counts { dead: group.depth(channel, DEAD).await?.0, ..counts })
}

/// Returns the sum of the replies of all consumers.
async fn ask(link: &Link, group: &Group, request: &str) -> Result<Counts, Error> {
    let start = clock::now();
    let mut purged = 0;
    let mut was_incomplete = false;
    while clock::since(start) < TIMEOUT {
        let Replies { counts, senders, members, active } =
            link.limit(ask_once(link, group, request)).await?;
        purged += counts.purged;
        let silent = members.saturating_sub(senders);
        // RabbitMQ counts the consumers of a lost node until it is back. They hold nothing.
        if senders >= active && (silent == 0 || was_incomplete) {
            if silent > 0 {
                let group = &group.0;
                tracing::warn!(%group, silent, "paused or lost consumers are not included");
            }
            return Ok(Counts { purged, ..counts });
        }
        was_incomplete = true;
    }
    let message = format!("a consumer of {} does not report its messages", group.0);
    Err(Error::new(ErrorKind::Unknown, message).with_hint("try again after its lease has expired"))
}

/// The result of one request.
struct Replies {
    counts: Counts,
    senders: u64,
    members: u64,
    /// 1 if the group has any consumer, else 0. This includes one that has not subscribed
    /// to the `MEMBERS` queue.
    active: u64,
}

async fn ask_once(link: &Link, group: &Group, request: &str) -> Result<Replies, Error> {
    let arrived = Arc::new(Notify::new());
    let mut counts = Counts::default();
    let mut senders = 0;
    let mut replies = Subscriber::open(link, &arrived).await?;
    let active = group.depth(&replies.channel, KEYED).await?.1;
    let members = if active > 0 { group.members(&link.channel().await?).await? } else { 0 };
    if active > 0 {
        replies.consume(REPLY_TO.into(), 0).await?;
        let properties = BasicProperties::default().with_reply_to(REPLY_TO.into());
        let exchange = group.consumers();
        let options = Default::default();
        let body = request.as_bytes();
        let sent = replies.channel.basic_publish(exchange, "".into(), options, body, properties);
        // Ignores the confirm, which the leftover inbox of a consumer on a lost node would fail.
        drop(sent.await.map_err(failed)?);
    }
    while senders < active.max(members) {
        if let Some(reply) = replies.next_notice()? {
            let Counts { ready, leased, delayed, purged, .. } = &mut counts;
            let reply = String::from_utf8_lossy(&reply.data);
            for (sum, number) in [ready, leased, delayed, purged].into_iter().zip(reply.split(' '))
            {
                *sum += u64::from(number.parse::<u32>().unwrap_or(0));
            }
            senders += 1;
        } else if timeout(ROUND, arrived.notified()).await.is_err() {
            break;
        }
    }
    replies.close().await?;
    Ok(Replies { counts, senders, members, active })
}
