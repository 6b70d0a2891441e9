//! Keeps room for consumers in a server or an account that senders fill.
//!
//! A consumer must write to take a message with a key, and to retry or bury any. So a sender first
//! stores one message of padding. A consumer that finds the storage full deletes it, and the
//! senders fail until it fits again.

use std::time::Duration;

use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, clock};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::link::Link;
use super::response::{is_full, number};
use super::streams::{self, Settings};
use crate::broker::{Answers, Envelope};

const STREAM: &str = "althing-reserve";
const SUBJECT: &str = "althing.reserve";
/// The room that remains for consumers.
const ROOM_BYTES: usize = 64 << 10;
/// How long a connection relies on the padding that it has seen.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a connection sends without padding after it has failed to store that.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// The wait for the padding. NATS never responds to a user who lacks a right.
const WAIT: Duration = Duration::from_secs(2);

/// The time until which the last check of the padding is valid, and the size that it covers.
#[derive(Default)]
pub(super) struct Reserve(Mutex<(Duration, usize)>);

impl Reserve {
    /// Makes the next send check the padding. Call it after a send has found the storage full.
    pub(super) fn doubt(&self) {
        *self.0.lock() = Default::default();
    }
}

/// Fails if the storage has no room for the padding that messages of this `size` need. Any other
/// obstacle, such as a limit on streams, does not stop the sender.
pub(super) async fn keep(link: &Link, settings: &Settings, size: usize) -> Result<(), Error> {
    // The padding includes `size`, because a server can exceed its limit by one message.
    let needed =
        (ROOM_BYTES + size.next_multiple_of(ROOM_BYTES / 8)).min(link.client.max_payload());
    let start = clock::now();
    let (until, known) = *link.reserve.0.lock();
    if start < until && needed <= known {
        return Ok(());
    }
    *link.reserve.0.lock() = match timeout(WAIT, store(link, settings, needed)).await {
        Ok(Ok(true)) => (start + CHECK_INTERVAL, needed),
        Ok(Err(error)) if is_full(&error) => return Err(error),
        _ => (start + RETRY_INTERVAL, usize::MAX),
    };
    Ok(())
}

/// Returns `false` if the stream cannot be created.
async fn store(link: &Link, settings: &Settings, bytes: usize) -> Result<bool, Error> {
    let state = streams::state(link, STREAM).await?;
    if number(&state["bytes"]) >= bytes as u64 {
        return Ok(true);
    }
    let config = json!({
        "name": STREAM, "subjects": [SUBJECT], "storage": "file", "max_msgs": 1,
        "num_replicas": settings.replicas.unwrap_or(1),
        "description": "Padding that Althing's consumers delete when the storage is full",
    });
    if state.is_null() && link.api(format!("STREAM.CREATE.{STREAM}"), config).await.is_err() {
        return Ok(false);
    }
    link.store(SUBJECT, &[], &vec![0; bytes]).await.map(|_| true)
}

/// Deletes the padding, if it can.
pub(super) async fn release(link: &Link) {
    let _ = timeout(WAIT, link.api(format!("STREAM.PURGE.{STREAM}"), Value::Null)).await;
}

/// Stores a consumer's copies, each with its subject and ID. If the storage is full, deletes the
/// padding and tries again.
pub(super) async fn store_copies(link: &Link, copies: &[(String, String, Envelope)]) -> Answers {
    let store = async |(subject, id, envelope): &(String, String, Envelope)| {
        link.publish(subject.clone(), Some(id.clone()), envelope).await
    };
    let answers = join_all(copies.iter().map(store)).await;
    if !answers.iter().any(|answer| answer.as_ref().is_err_and(is_full)) {
        return answers;
    }
    release(link).await;
    let again = async |(copy, answer): (_, Result<bool, Error>)| match answer {
        Err(error) if is_full(&error) => store(copy).await,
        answer => answer,
    };
    join_all(copies.iter().zip(answers).map(again)).await
}
