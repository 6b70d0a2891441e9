//! A task in the outbox of the engine's database counts as a message of its queue.

use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;

use super::engine::{Rows, Unrelayed};
use super::{GroupName, Message, Queue, Sent, Stage, Status, check_message};

/// The time within which a relay sends a row that it has read.
pub(super) const RELAY_TIME: Duration = Duration::from_millis(250);

impl Queue {
    /// Returns the body of the task with this ID, if it is in the outbox.
    #[doc(hidden)]
    #[compile_once]
    pub async fn find_unrelayed(&self, id: &str) -> Result<Option<Vec<u8>>, Error> {
        let Some((outbox, queue)) = self.outbox().await? else { return Ok(None) };
        Ok(outbox.find(Some(queue), Rows::Id(id)).await?.into_iter().next().map(|(_, body)| body))
    }

    /// Like [`Self::send`], with regard to the tasks in the outbox.
    #[doc(hidden)]
    pub async fn send_task(&self, message: Message) -> Result<Sent, Error> {
        if (message.chosen_id().is_some() || message.is_replacing())
            && let Some(sent) = self.send_beside_outbox(&message).await?
        {
            return Ok(sent);
        }
        self.send(message).await
    }

    /// Returns `None` if no row of the outbox concerns the message.
    #[compile_once]
    async fn send_beside_outbox(&self, message: &Message) -> Result<Option<Sent>, Error> {
        let Some((outbox, queue)) = self.outbox().await? else { return Ok(None) };
        check_message(self.guarantees().await?, message)?;

        let duplicate = Some(Sent { duplicates: 1, ..Sent::default() });
        if let Some(id) = message.chosen_id()
            && outbox.has(queue, Rows::Id(id)).await?
        {
            return Ok(duplicate);
        }

        // An older update would otherwise arrive later, and replace this one.
        let Some(key) = message.key.as_deref().filter(|_| message.is_replacing()) else {
            return Ok(None);
        };
        if !outbox.has(queue, Rows::Key(key)).await? {
            return Ok(None);
        }
        if let Some(id) = message.chosen_id()
            && self.find(id).await?.is_some()
        {
            return Ok(duplicate);
        }
        match outbox.append(queue, message.clone()).await {
            Err(error) if error.kind() == ErrorKind::Denied => {
                Err(error.with_hint("an older update is in the outbox, so grant INSERT on that"))
            }
            appended => appended.map(|()| Some(Sent { stored: 1, ..Sent::default() })),
        }
    }

    pub(super) async fn has_unrelayed(&self) -> Result<bool, Error> {
        let Some((outbox, queue)) = self.outbox().await? else { return Ok(false) };
        Ok(!outbox.find(Some(queue), Rows::All).await?.is_empty())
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
