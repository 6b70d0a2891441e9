//! A value with compare-and-swap, on a topic.
//!
//! Each record has a new value and the version that it replaces. It takes effect only if that
//! version is current at its offset, which all readers decide alike. A version is the offset of
//! its record plus one. A writer names only versions that took effect, so a new reader starts at
//! the newest version that the last records name.

use std::sync::Arc;

use althing_engine_api::queue::Message;
use althing_engine_api::{Error, ErrorKind};
use tokio::sync::Mutex;

use super::topic::Topic;
use crate::broker::Envelope;
use crate::broker::ledger::{TRIES, contended};

/// The number of last records in which a reader looks for a version to start at.
const TAIL: u64 = 16;
/// Kafka deletes older records beyond this size.
const BYTES_MAX: u64 = 64 << 20;

#[derive(Debug)]
pub(super) struct Register {
    pub(super) topic: Arc<Topic>,
    known: Mutex<Known>,
}

/// The value after all records before `end`.
#[derive(Debug, Default)]
struct Known {
    end: u64,
    version: u64,
    value: Vec<u8>,
}

impl Register {
    pub(super) fn new(topic: Arc<Topic>) -> Self {
        Self { topic, known: Mutex::default() }
    }

    pub(super) async fn create(&self) -> Result<(), Error> {
        self.topic.create(Some(BYTES_MAX)).await
    }

    /// Returns the version and the value. They start as zero and empty.
    pub(super) async fn load(&self) -> Result<(u64, Vec<u8>), Error> {
        let mut known = self.known.lock().await;
        let end = self.topic.range().await?.map_or(0, |range| range.end);
        if end < known.end {
            // The topic was deleted.
            *known = Known::default();
        }
        self.catch_up(&mut known, end).await?;
        Ok((known.version, known.value.clone()))
    }

    /// Replaces the value if it still has `version`, and returns the new version.
    pub(super) async fn store(&self, version: u64, value: Vec<u8>) -> Result<Option<u64>, Error> {
        let mut known = self.known.lock().await;
        if known.version != version {
            return Ok(None);
        }
        let message = Message::new([&version.to_be_bytes(), &value[..]].concat());
        let offset = self.topic.append(&[Envelope { message, ..Envelope::default() }]).await?;
        self.catch_up(&mut known, offset).await?;
        if known.version != version {
            return Ok(None);
        }
        *known = Known { end: offset + 1, version: offset + 1, value };
        Ok(Some(known.version))
    }

    /// Applies `change` to the current value, again after each conflict.
    pub(super) async fn update<T>(
        &self,
        change: impl Fn(&[u8]) -> Result<(Vec<u8>, T), Error>,
    ) -> Result<T, Error> {
        for _ in 0..TRIES {
            let (version, old) = self.load().await?;
            let (new, result) = change(&old)?;
            if new == old || self.store(version, new).await?.is_some() {
                return Ok(result);
            }
        }
        Err(contended())
    }

    async fn catch_up(&self, known: &mut Known, end: u64) -> Result<(), Error> {
        if end > known.end + 4 * TAIL {
            let mut start = 0;
            let mut offset = end - TAIL;
            while offset < end {
                for (replaced, _) in self.records(offset, end).await? {
                    (start, offset) = (start.max(replaced), offset + 1);
                }
            }
            if start > known.end {
                let value = self.records(start - 1, start).await?.remove(0).1;
                *known = Known { end: start, version: start, value };
            }
        }
        while known.end < end {
            for (replaced, value) in self.records(known.end, end).await? {
                known.end += 1;
                if replaced == known.version {
                    (known.version, known.value) = (known.end, value);
                }
            }
        }
        Ok(())
    }

    /// Returns the replaced version and the value of one or more records from `first` on.
    async fn records(&self, first: u64, end: u64) -> Result<Vec<(u64, Vec<u8>)>, Error> {
        let records = self.topic.read((first..end).take(1000).collect()).await?;
        let split = |record: Option<Envelope>| {
            let body = record?.message.body;
            let (replaced, value) = body.split_first_chunk()?;
            Some((u64::from_be_bytes(*replaced), value.to_vec()))
        };
        records.into_iter().map(split).collect::<Option<_>>().ok_or_else(|| {
            let message = format!("the topic {:?} has missing or foreign records", self.topic);
            Error::new(ErrorKind::Server, message)
                .with_hint("do not write to it, compact it or limit its retention by time")
        })
    }
}
