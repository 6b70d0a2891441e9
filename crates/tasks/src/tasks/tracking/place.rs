//! Finds a message by its ID, in its queue or in the outbox.

use althing_client::Client;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_work::queue::engine::Rows;
use althing_work::queue::{Found, Message, Peeked, Queue, Stage};

use crate::tasks::envelope::Envelope;
use crate::tasks::record::{Record, Records};

/// Where a message is.
#[derive(Debug)]
pub(super) enum Place {
    /// Has its body.
    Outbox(Vec<u8>),
    /// It waits or runs.
    Unfinished(Stage, Box<Peeked>),
    Dead(Box<Peeked>),
    /// It is done or replaced, and its ID is still known.
    Done,
    Gone,
}

impl Place {
    pub(super) async fn in_queue(client: &Client, queue: &str, id: &str) -> Result<Self, Error> {
        Ok(match Queue::new(client, queue).find(id).await? {
            Some(Found::Stored(Stage::Dead, peeked)) => Self::Dead(peeked),
            Some(Found::Stored(stage, peeked)) => Self::Unfinished(stage, peeked),
            Some(_) => Self::Done,
            None => Self::Gone,
        })
    }

    pub(super) async fn anywhere(client: &Client, queue: &str, id: &str) -> Result<Self, Error> {
        let place = Self::in_queue(client, queue, id).await?;
        if !matches!(place, Self::Gone) {
            return Ok(place);
        }

        match Queue::new(client, queue).find_unrelayed(id).await? {
            Some(body) => Ok(Self::Outbox(body)),
            // A relay can have moved it between the two looks.
            None => Self::in_queue(client, queue, id).await,
        }
    }

    /// Returns `None` unless the message is stored.
    pub(super) fn body(&self) -> Option<&[u8]> {
        match self {
            Self::Outbox(body) => Some(body),
            Self::Unfinished(_, peeked) | Self::Dead(peeked) => Some(&peeked.message.body),
            Self::Done | Self::Gone => None,
        }
    }
}

/// Like [`Queue::cancel`]. The tasks in the outbox have no records yet, and get one each.
#[compile_once]
pub async fn cancel_message(queue: &Queue, id: &str) -> Result<bool, Error> {
    Message::validate_id(id)?;
    if queue.find_unrelayed(id).await?.is_none() {
        return queue.cancel(id).await;
    }

    let (client, name) = queue.parts()?;
    for (queue, body) in unrelayed(client, Rows::Id(id)).await? {
        if let Ok(envelope) = Envelope::parse(&body)
            && let Some(ticket) = envelope.record.as_ref().filter(|_| queue == name.queue())
        {
            let new = Record::of_task(&queue, &Message::default().id(id), &envelope, ticket);
            // The message is cancelled without it too, as on a full engine.
            let _ = Records::new(client).cancel(&ticket.token, &new).await;
        }
    }
    queue.cancel(id).await
}

/// Like [`cancel_message`]. A queue that nothing has used yet has no message.
pub(super) async fn delete(client: &Client, queue: &str, id: &str) -> Result<bool, Error> {
    match cancel_message(&Queue::new(client, queue), id).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        deleted => deleted,
    }
}

/// Returns the queue and the body of the tasks in the outbox that fit.
pub(super) async fn unrelayed(
    client: &Client,
    rows: Rows<'_>,
) -> Result<Vec<(String, Vec<u8>)>, Error> {
    let Some(outbox) = client.queues().await?.unrelayed() else { return Ok(Vec::new()) };
    outbox.find(None, rows).await
}
