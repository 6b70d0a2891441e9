//! The one message in a group's state queue, which the active consumer leaves for its successor.
//!
//! The consumer receives the old record before it publishes the new one, and acknowledges it
//! afterwards. The queue's own length limit cannot do that: a policy can make it reject the new
//! record, or put the old one among the site's dead letters.

use std::sync::Arc;

use althing_engine_api::Error;
use lapin::Channel;
use lapin::options::BasicAckOptions;

use super::link::{Link, failed};
use super::publisher::{Publisher, Write};
use super::topology::{Group, STATE};

/// Maximum number of records that are read at a time. Only crashes leave more than one.
const RECORDS_MAX: usize = 100;

#[derive(Debug)]
pub(super) struct StateRecord {
    channel: Channel,
    group: Group,
    publisher: Arc<Publisher>,
    /// The delivery tag of the last old record.
    taken: Option<u64>,
    writing: Option<Write>,
    unwritten: Option<Vec<u8>>,
}

impl StateRecord {
    pub(super) async fn open(
        link: &Link,
        group: Group,
        publisher: Arc<Publisher>,
    ) -> Result<Self, Error> {
        let channel = link.connection.create_channel().await.map_err(failed)?;
        Ok(Self { channel, group, publisher, taken: None, writing: None, unwritten: None })
    }

    /// Returns the newest record. Other consumers see no record until the next [`Self::save`], or
    /// until the channel closes.
    pub(super) async fn take(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let mut newest = None;
        for _ in 0..RECORDS_MAX {
            let stored = self.channel.basic_get(self.group.part(STATE), Default::default()).await;
            let Some(stored) = stored.map_err(failed)? else { break };
            (self.taken, newest) = (Some(stored.delivery_tag), Some(stored.delivery.data));
            if stored.message_count == 0 {
                break;
            }
        }
        Ok(newest)
    }

    /// Replaces the record. Returns `false` if an alarm blocks the write, which stays pending.
    pub(super) async fn save(&mut self, bytes: Vec<u8>) -> Result<bool, Error> {
        self.unwritten = Some(bytes);
        self.flush().await
    }

    /// Continues a [`Self::save`] that waits.
    pub(super) async fn flush(&mut self) -> Result<bool, Error> {
        loop {
            if let Some(write) = &mut self.writing {
                if !write.finish().await? {
                    return Ok(false);
                }
                self.writing = None;
                if let Some(tag) = self.taken.take() {
                    let all = BasicAckOptions { multiple: true };
                    self.channel.basic_ack(tag, all).await.map_err(failed)?;
                }
            }
            if self.unwritten.is_none() || self.publisher.is_blocked().await {
                return Ok(self.unwritten.is_none());
            }
            if self.taken.is_none() {
                self.take().await?;
            }
            let bytes = self.unwritten.take().expect("it was there");
            self.writing = Some(self.publisher.store(STATE, bytes).await?);
        }
    }

    pub(super) async fn close(&self) -> Result<(), Error> {
        self.channel.close(200, "".into()).await.map_err(failed)
    }
}
