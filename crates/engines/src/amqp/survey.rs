//! Counts and purges a group. AMQP does not reveal the messages that consumers have, so this asks
//! the consumers.

use std::sync::Arc;
use std::time::Duration;

use althing_engine_api::queue::Counts;
use althing_engine_api::{Error, ErrorKind, clock};
use lapin::{BasicProperties, Channel};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::intake::Intake;
use super::link::{Link, failed};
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
    // A message that moves meanwhile is rather counted twice than not at all.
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
    let (start, mut purged) = (clock::now(), 0);
    while clock::since(start) < TIMEOUT {
        let (counts, is_complete) = link.limit(ask_once(link, group, request)).await?;
        purged += counts.purged;
        if is_complete {
            return Ok(Counts { purged, ..counts });
        }
    }
    let message = format!("a consumer of {} does not report its messages", group.0);
    Err(Error::new(ErrorKind::Unknown, message).with_hint("try again after its lease has expired"))
}

async fn ask_once(link: &Link, group: &Group, request: &str) -> Result<(Counts, bool), Error> {
    let (arrived, mut counts) = (Arc::new(Notify::new()), Counts::default());
    let mut replies = Intake::open(link, &arrived).await?;
    // Every consumer is subscribed to this queue, whether it is active or not.
    let mut missing = group.depth(&replies.channel, KEYED).await?.1;
    if missing > 0 {
        replies.consume(REPLY_TO.into(), 0).await?;
        let properties = BasicProperties::default().with_reply_to(REPLY_TO.into());
        let (exchange, options, body) = (group.consumers(), Default::default(), request.as_bytes());
        let sent = replies.channel.basic_publish(exchange, "".into(), options, body, properties);
        // The inbox of a consumer on a lost node stays, and fails the confirm. The replies count.
        drop(sent.await.map_err(failed)?);
    }
    while missing > 0 {
        if let Some(reply) = replies.next_notice()? {
            let Counts { ready, leased, delayed, purged, .. } = &mut counts;
            let reply = String::from_utf8_lossy(&reply.data);
            for (sum, number) in [ready, leased, delayed, purged].into_iter().zip(reply.split(' '))
            {
                *sum += u64::from(number.parse::<u32>().unwrap_or(0));
            }
            missing -= 1;
        } else if timeout(ROUND, arrived.notified()).await.is_err() {
            break;
        }
    }
    replies.close().await?;
    Ok((counts, missing == 0))
}
