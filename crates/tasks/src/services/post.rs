//! Sends the messages of many transactions together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use althing_client::{Client, logging};
use althing_engine_api::Error;
use althing_engine_api::sync::Mutex;
use althing_work::queue::{Message, Queue, Sent, check_message};
use tokio::time::timeout;

use crate::batcher::Batcher;
use crate::tasks::step::TURNS_QUEUE;

/// The longest time that a caller waits for a message which the sweep can send as well.
const SEND_TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// Above this number of known queues, the idle ones are forgotten.
const KNOWN_QUEUES_MAX: usize = 256;

/// Sends messages to queues, in batches.
pub(super) struct BatchSender {
    pub(super) client: Client,
    /// One for each queue, so that a blocked queue holds up no other.
    batchers: Mutex<BTreeMap<String, Arc<Batcher<Message, Sent>>>>,
}

impl BatchSender {
    pub(super) fn new(client: &Client) -> Self {
        Self { client: client.clone(), batchers: Mutex::default() }
    }

    /// Returns the counts of the message's whole batch.
    pub(super) async fn send(&self, queue: &str, message: Message) -> Result<Sent, Error> {
        // An invalid message must not fail its batch.
        check_message(self.client.queues().await?.guarantees(), &message)?;
        let bytes = message.size();
        self.batcher(queue).submit(message, bytes).await
    }

    /// Sends the message of a turn, unless the queue has it. The record is stored, so a failure
    /// only delays it until the sweep.
    pub(super) async fn try_send_turn(&self, message: Option<Message>) {
        if let Some(message) = message
            && let Ok(Err(error)) =
                timeout(SEND_TURN_TIMEOUT, self.send(TURNS_QUEUE, message)).await
        {
            logging::debug!(%error, "cannot wake a coordinator");
        }
    }

    fn batcher(&self, queue: &str) -> Arc<Batcher<Message, Sent>> {
        let mut batchers = self.batchers.lock();
        if batchers.len() > KNOWN_QUEUES_MAX {
            batchers.retain(|_, batcher| Arc::strong_count(batcher) > 1);
        }
        let new = || Arc::new(Batcher::new(&Queue::new(&self.client, queue), send_all));
        batchers.entry(queue.to_owned()).or_insert_with(new).clone()
    }
}

async fn send_all(queue: Queue, messages: Vec<Message>) -> Vec<Result<Sent, Error>> {
    let count = messages.len();
    vec![queue.send_all(messages).await; count]
}
