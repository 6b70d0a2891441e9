//! The calls by which an operator looks at a group and steers it.

use std::pin::pin;
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use futures_util::{Stream, TryStreamExt as _, stream};
use tokio::time::sleep;

use super::engine::BATCH_MESSAGES_MAX;
use super::rules::ConsumerRules;
use super::unrelayed::RELAY_TIME;
use super::{Control, Feature, Found, GroupName, Message, Peeked, Policy, Queue, Stage, Status};

impl Queue {
    /// Streams the messages in `stage` without taking them. The listing is no snapshot: a message
    /// that changes meanwhile can be missed or repeated.
    pub fn peek(&self, stage: Stage) -> impl Stream<Item = Result<Peeked, Error>> + Send + use<> {
        let next = move |(queue, after): (Self, Option<String>)| async move {
            let page = queue.peek_page(stage, after.as_deref(), BATCH_MESSAGES_MAX).await?;
            let last = page.last().map(|peeked| Some(peeked.cursor.clone()));
            Ok::<_, Error>(last.map(|last| (stream::iter(page.into_iter().map(Ok)), (queue, last))))
        };
        stream::try_unfold((self.clone(), None), next).try_flatten()
    }

    /// Returns up to `limit` messages in `stage`, after the one with the [`Peeked::cursor`]
    /// `after`. Only an empty page is the end.
    ///
    /// # Errors
    /// See [`Queue::check_exists`]. A broker lists only [`Stage::Dead`].
    #[compile_once]
    pub async fn peek_page(
        &self,
        stage: Stage,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let (queues, name) = self.open().await?;
        let page = queues.peek(name, stage, after, limit.clamp(1, BATCH_MESSAGES_MAX)).await?;

        if page.is_empty() && after.is_none() {
            self.check_exists().await?;
        }
        Ok(page)
    }

    /// Returns up to `limit` messages that wait for a retry, by their times. Unlike a page of
    /// [`Stage::Delayed`], it finds those behind many scheduled messages.
    ///
    /// # Errors
    /// The engine is a broker, or fails the request.
    #[compile_once]
    pub async fn sample_retries(&self, limit: usize) -> Result<Vec<Peeked>, Error> {
        let (queues, name) = self.open().await?;
        let mut sample = queues.retries(name, limit.min(BATCH_MESSAGES_MAX)).await?;

        sample.retain(|peeked| peeked.attempts > 0);
        sample.sort_by_key(|peeked| peeked.time);
        Ok(sample)
    }

    /// Returns the message with this ID, whatever its state. A done message is known for its
    /// retention, and only if its sender has chosen the ID.
    ///
    /// # Errors
    /// No message can have this ID, or the engine is a broker and no dead message has it.
    #[compile_once]
    pub async fn find(&self, id: &str) -> Result<Option<Found>, Error> {
        Message::validate_id(id)?;
        let (queues, name) = self.open().await?;
        match queues.find(name, id).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => self.scan_for_id(id).await,
            found => found,
        }
    }

    /// Ends the wait of the delayed message with this ID. Returns whether there was one that no
    /// earlier message blocks.
    ///
    /// # Errors
    /// See [`Queue::find`].
    #[compile_once]
    pub async fn hasten(&self, id: &str) -> Result<bool, Error> {
        let (queues, name) = self.open_requiring(Feature::Peek).await?;
        let Some(Found::Stored(Stage::Delayed, peeked)) = self.find(id).await? else {
            return Ok(false);
        };
        Ok(queues.hasten(name, &[*peeked]).await? > 0)
    }

    /// Ends the back-off of each message that [is retrying](Peeked::is_retrying), and returns their
    /// number. They keep their attempts.
    ///
    /// # Errors
    /// The engine is a broker. See also [`Queue::check_exists`].
    #[compile_once]
    pub async fn hasten_retries(&self) -> Result<u64, Error> {
        let (queues, name) = self.open_requiring(Feature::Peek).await?;

        self.check_exists().await?;
        match queues.hasten_retries(name).await {
            // The engine has no index of all retries.
            Err(error) if error.kind() == ErrorKind::Unsupported => {}
            hastened => return hastened,
        }

        // A message that fails again comes a second time in the listing, and must not be hastened
        // twice.
        let mut seen = std::collections::HashSet::new();
        let mut left = self.counts().await?.delayed;
        let mut total = 0;
        let mut after = None;

        loop {
            let mut page =
                self.peek_page(Stage::Delayed, after.as_deref(), BATCH_MESSAGES_MAX).await?;
            let Some(last) = page.last().filter(|_| left > 0) else { return Ok(total) };
            after = Some(last.cursor.clone());

            page.retain(|peeked| {
                peeked.is_retrying() && peeked.message.id.clone().is_none_or(|id| seen.insert(id))
            });
            left = left.saturating_sub(page.len() as u64);
            if !page.is_empty() {
                total += queues.hasten(name, &page).await?;
            }
        }
    }

    /// Deletes the unfinished or dead message with this ID, and counts it as purged. Returns
    /// whether there was one. Its holder [loses](super::Delivery::lost) it at the next renewal.
    ///
    /// It also deletes a task that is still in the outbox of the engine's database.
    ///
    /// # Errors
    /// No message can have this ID, or the engine is a broker. See also [`Queue::check_exists`].
    #[compile_once]
    pub async fn cancel(&self, id: &str) -> Result<bool, Error> {
        Message::validate_id(id)?;
        let (queues, name) = self.open_requiring(Feature::Cancel).await?;
        // A task moves from the outbox to the queue, so this order cannot miss it.
        let was_unrelayed = self.withdraw_unrelayed(id).await?;
        let was_queued = queues.cancel(name, id).await?;
        if was_unrelayed {
            sleep(RELAY_TIME).await;
            return queues.cancel(name, id).await.map(|_| true);
        }

        if !was_queued {
            self.check_exists().await?;
        }
        Ok(was_queued)
    }

    /// Keeps all consumers of the group from claiming messages. They finish those that they hold,
    /// and sending goes on.
    ///
    /// # Errors
    /// The engine is a broker. See also [`Queue::check_exists`].
    #[compile_once]
    pub async fn pause(&self) -> Result<(), Error> {
        self.set_paused(true).await
    }

    /// Like [`Queue::pause`], and ends by itself after `time`. An earlier such pause that lasts
    /// longer stays.
    ///
    /// # Errors
    /// The time is zero, or over 366 days. See also [`Queue::pause`].
    #[compile_once]
    pub async fn pause_for(&self, time: Duration) -> Result<(), Error> {
        if !(Duration::from_millis(1)..=Message::DELAY_MAX).contains(&time) {
            return Err(Error::new(ErrorKind::Input, "a pause must last from 1 ms to 366 days"));
        }
        let (queues, name) = self.open_requiring(Feature::Control).await?;
        if queues.pause_for(name, time).await? {
            Ok(())
        } else {
            Err(self.not_found_error(name).await)
        }
    }

    /// Ends a [pause](Queue::pause), also one [for a time](Queue::pause_for).
    ///
    /// # Errors
    /// See [`Queue::pause`].
    #[compile_once]
    pub async fn resume(&self) -> Result<(), Error> {
        self.set_paused(false).await?;
        if self.status().await?.paused_for.is_some() {
            let (queues, name) = self.open().await?;
            queues.pause_for(name, Duration::ZERO).await?;
        }
        Ok(())
    }

    /// Stores settings that replace those of all consumers of the group. Running consumers apply
    /// them within 10 seconds. [`Policy::default`] removes them.
    ///
    /// # Errors
    /// A setting is zero. See also [`Queue::pause`].
    #[compile_once]
    pub async fn set_policy(&self, policy: Policy) -> Result<(), Error> {
        ConsumerRules::default().with_policy(policy).validate()?;
        if policy.max_wait == Some(Duration::ZERO) {
            return Err(Error::new(ErrorKind::Input, "the longest wait must not be zero"));
        }
        let (queues, name) = self.open_requiring(Feature::Control).await?;
        if queues.set_policy(name, &policy).await? {
            Ok(())
        } else {
            Err(self.not_found_error(name).await)
        }
    }

    /// Returns whether the group is paused, and its policy.
    ///
    /// # Errors
    /// See [`Queue::check_exists`].
    #[compile_once]
    pub async fn control(&self) -> Result<Control, Error> {
        Ok(self.status().await?.control)
    }

    /// Like [`Queue::control`], with the rest of a timed pause and the causes of purges.
    ///
    /// # Errors
    /// See [`Queue::check_exists`].
    #[compile_once]
    pub async fn status(&self) -> Result<Status, Error> {
        let (queues, name) = self.open().await?;
        match queues.status(name).await? {
            Some(status) => Ok(status),
            None => Err(self.not_found_error(name).await),
        }
    }

    /// Fails unless the group [exists](Queue::exists).
    ///
    /// # Errors
    /// [`ErrorKind::NotFound`], whose hint has the nearest name. See also [`Queue::guarantees`].
    #[compile_once]
    pub async fn check_exists(&self) -> Result<(), Error> {
        let (_, name) = self.open().await?;
        if self.exists().await? { Ok(()) } else { Err(self.not_found_error(name).await) }
    }

    async fn scan_for_id(&self, id: &str) -> Result<Option<Found>, Error> {
        if !self.exists().await? {
            return Ok(None);
        }

        for stage in Stage::ALL.into_iter().rev() {
            let mut listed = pin!(self.peek(stage));
            while let Some(peeked) = listed.try_next().await? {
                if peeked.message.id.as_deref() == Some(id) {
                    return Ok(Some(Found::Stored(stage, peeked.into())));
                }
            }
        }
        Ok(None)
    }

    async fn set_paused(&self, is_paused: bool) -> Result<(), Error> {
        let (queues, name) = self.open_requiring(Feature::Control).await?;
        if queues.set_paused(name, is_paused).await? {
            Ok(())
        } else {
            Err(self.not_found_error(name).await)
        }
    }

    async fn not_found_error(&self, name: &GroupName) -> Error {
        let names = async { self.open_requiring(Feature::ListGroups).await?.0.groups().await };
        not_found_error(name, &names.await.unwrap_or_default())
    }
}

fn not_found_error(name: &GroupName, names: &[GroupName]) -> Error {
    let queue = name.queue();
    let group = name.group();
    let groups: Vec<_> =
        names.iter().filter(|known| known.queue() == queue).map(GroupName::group).collect();

    let (message, nearest) = match &groups[..] {
        _ if groups.contains(&group) => (format!("the group {name} lacks a part"), None),
        [] if names.is_empty() => (format!("the group {name} does not exist"), None),
        [] => {
            let queues = names.iter().map(GroupName::queue);
            (format!("the queue `{queue}` does not exist"), most_similar_name(queue, queues))
        }
        [first, ..] => {
            let nearest = most_similar_name(group, groups.iter().copied()).or(Some(first));
            (format!("the queue `{queue}` has no group `{group}`"), nearest)
        }
    };

    let hint = match nearest {
        Some(nearest) if groups.is_empty() => format!("did you mean `{nearest}`?"),
        Some(nearest) => format!("did you mean the group `{nearest}`?"),
        None => "check the name and the engine's URL, or create it with `althing queue create`"
            .to_owned(),
    };
    Error::new(ErrorKind::NotFound, message).with_hint(hint)
}

/// Returns the most similar name, unless most of it differs.
pub fn most_similar_name<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let name = name.to_ascii_lowercase();
    let distance = |other: &str| strsim::damerau_levenshtein(&name, &other.to_ascii_lowercase());
    let (distance, nearest) = names.map(|other| (distance(other), other)).min()?;
    (2 * distance <= name.len().max(nearest.len())).then_some(nearest)
}
