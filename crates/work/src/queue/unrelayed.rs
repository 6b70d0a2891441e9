//! The tasks that are still in the outbox of the engine's database count as messages of their queue.

use std::time::Duration;

use althing_engine_api::Error;
use althing_macros::compile_once;

use super::engine::Unrelayed;
use super::{GroupName, Message, Queue, Sent, Stage, Status};

/// The time within which a relay sends a row that it has read.
pub(super) const RELAY_TIME: Duration = Duration::from_millis(250);

impl Queue {
    /// Returns the body of the task with this ID, if it is in the outbox.
    #[doc(hidden)]
    #[compile_once]
    pub async fn find_unrelayed(&self, id: &str) -> Result<Option<Vec<u8>>, Error> {
        let Some((outbox, queue)) = self.outbox().await? else { return Ok(None) };
        outbox.find(queue, id).await
    }

    /// Like [`Self::send`], and a task in the outbox makes one with its ID a duplicate.
    #[doc(hidden)]
    pub async fn send_task(&self, message: Message) -> Result<Sent, Error> {
        if let Some(id) = message.chosen_id()
            && Message::validate_id(id).is_ok()
            && let Some((outbox, queue)) = self.outbox().await?
            && outbox.has_id(queue, id).await?
        {
            return Ok(Sent { duplicates: 1, ..Sent::default() });
        }
        self.send(message).await
    }

    pub(super) async fn has_unrelayed(&self) -> Result<bool, Error> {
        let Some((outbox, queue)) = self.outbox().await? else { return Ok(false) };
        outbox.has_any(queue).await
    }

    /// Returns whether a claim would find a task that a relay can just have moved.
    pub(super) async fn has_startable(&self) -> Result<bool, Error> {
        if self.outbox().await?.is_none() {
            return Ok(false);
        }
        let Status { control, .. } = self.status().await?;
        let first = self.peek_page(Stage::Ready, None, 1).await?.pop();
        let may_be_held_back = control.is_paused || control.policy.max_running.is_some();
        Ok(!may_be_held_back && first.is_some_and(|first| !first.is_blocked))
    }

    pub(super) async fn withdraw_unrelayed(&self, id: &str) -> Result<bool, Error> {
        let Some((outbox, queue)) = self.outbox().await? else { return Ok(false) };
        outbox.withdraw(queue, id).await
    }

    /// Workers take tasks from the default group, so another group has no say over a row.
    async fn outbox(&self) -> Result<Option<(&dyn Unrelayed, &str)>, Error> {
        let (queues, name) = self.open().await?;
        let outbox = queues.unrelayed().filter(|_| name.group() == GroupName::DEFAULT);
        Ok(outbox.map(|outbox| (outbox, name.queue())))
    }
}
