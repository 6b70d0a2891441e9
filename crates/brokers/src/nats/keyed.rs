//! The messages with a key, as the log of a [`Ledger`](crate::broker::ledger::Ledger). A JetStream
//! consumer would deliver later messages of a key while an earlier one waits for its redelivery.

use std::ops::Range;
use std::sync::Arc;

use althing_engine_api::Error;
use althing_macros::prove_send_once;
use async_trait::async_trait;
use futures_util::future::try_join_all;
use serde_json::json;

use super::connector::Connector;
use super::link::{Link, Stored};
use super::response::{is_full, number};
use super::streams::{self, DEAD, Group};
use super::{limits, reserve};
use crate::broker::ledger::{Log, State};
use crate::broker::{Envelope, hash};

/// Maximum number of messages that are requested at a time. The server disconnects a client for
/// which more than 64 MiB are waiting.
const READ_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(super) struct KeyedLog {
    pub(super) connector: Arc<Connector>,
    pub(super) group: Group,
    /// The size of the largest record that the server takes.
    pub(super) record_bytes_max: usize,
}

impl KeyedLog {
    pub(super) async fn exists(&self) -> Result<bool, Error> {
        let link = self.connector.link().await?;
        Ok(!link.limit(streams::state(&link, &self.group.stream("keyed"))).await?.is_null())
    }

    /// Prepares the stream for new messages. Consumers delete finished ones only while they work,
    /// so a full stream would stay full.
    pub(super) async fn make_room(&self, link: &Link, replicas: Option<u8>) -> Result<(), Error> {
        let has_limit =
            link.limit(limits::check(link, self.group.stream("keyed"), replicas)).await?;
        if has_limit { link.limit(self.delete_finished(link, None)).await } else { Ok(()) }
    }

    async fn record(&self, link: &Link, subject: &str) -> Result<(u64, Vec<u8>), Error> {
        let stored =
            link.get(&self.group.stream("state"), json!({ "last_by_subj": subject })).await?;
        Ok(stored.map(|it| (it.sequence, it.envelope.message.body)).unwrap_or_default())
    }

    /// Deletes what no group needs. `own` is the record that this group is about to store.
    pub(super) async fn delete_finished(
        &self,
        link: &Link,
        own: Option<&[u8]>,
    ) -> Result<(), Error> {
        let mut floor = self.range().await?.end;
        let subjects = streams::subjects(link, &self.group.stream("state")).await?;
        for subject in subjects.as_object().into_iter().flat_map(|subjects| subjects.keys()) {
            let state = match own.filter(|_| *subject == self.group.state_subject()) {
                Some(own) => State::decode(own)?,
                None => State::decode(&self.record(link, subject).await?.1)?,
            };
            floor = state.map_or(floor, |state| floor.min(state.floor()));
        }
        if floor > 1 && subjects.is_object() {
            let call = format!("STREAM.PURGE.{}", self.group.stream("keyed"));
            link.api(call, json!({ "seq": floor })).await?;
        }
        Ok(())
    }
}

#[async_trait]
#[prove_send_once]
impl Log for KeyedLog {
    async fn load(&self) -> Result<(u64, Vec<u8>), Error> {
        let link = self.connector.link().await?;
        link.limit(self.record(&link, &self.group.state_subject())).await
    }

    async fn store(&self, version: u64, bytes: Vec<u8>) -> Result<Option<u64>, Error> {
        let link = self.connector.link().await?;
        let swap = || link.limit(link.swap(self.group.state_subject(), version, bytes.clone()));
        let is_done = |swapped: &Result<_, Error>| !swapped.as_ref().is_err_and(is_full);
        let mut swapped = swap().await;
        if !is_done(&swapped) {
            // Frees space by deleting the messages that the new record no longer needs. They are
            // finished even if the compare-and-swap fails.
            link.limit(self.delete_finished(&link, Some(&bytes))).await?;
            swapped = swap().await;
        }
        if !is_done(&swapped) {
            reserve::release(&link).await;
            swapped = swap().await;
        }
        swapped
    }

    async fn range(&self) -> Result<Range<u64>, Error> {
        let link = self.connector.link().await?;
        let state = link.limit(streams::state(&link, &self.group.stream("keyed"))).await?;
        Ok(number(&state["first_seq"]).max(1)..number(&state["last_seq"]) + 1)
    }

    async fn read(&self, numbers: &[u64]) -> Result<Vec<Option<Envelope>>, Error> {
        let link = self.connector.link().await?;
        let stream = self.group.stream("keyed");
        let gets = numbers.iter().take(READ_MAX).map(|it| link.get(&stream, json!({ "seq": it })));
        let stored = link.limit(try_join_all(gets)).await?;
        // A stream that is deleted and created again repeats its numbers, but not this hash.
        let open = |it: Stored| Envelope { serial: hash(&it.origin), ..it.envelope };
        Ok(stored.into_iter().map(|stored| stored.map(open)).collect())
    }

    async fn bury(&self, dead: Vec<(u64, Envelope)>) -> Result<(), Error> {
        let link = self.connector.link().await?;
        if !dead.is_empty() {
            link.limit(limits::check(&link, self.group.own_stream(), None)).await?;
        }
        let copies = dead.into_iter().map(|(sequence, envelope)| {
            let id = format!("keyed/{sequence}/{}", envelope.serial);
            (self.group.own_subject(DEAD), id, Envelope { serial: 0, ..envelope })
        });
        let copies: Vec<_> = copies.collect();
        let answers = link.limit(async { Ok(reserve::store_copies(&link, &copies).await) }).await?;
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    fn record_bytes_max(&self) -> Option<usize> {
        Some(self.record_bytes_max)
    }

    fn trim(&self) {
        let log = self.clone();
        althing_spawn::task(async move {
            let Ok(link) = log.connector.link().await else { return };
            if let Err(error) = link.limit(log.delete_finished(&link, None)).await {
                tracing::debug!(%error, "cannot delete finished messages");
            }
        });
    }
}
