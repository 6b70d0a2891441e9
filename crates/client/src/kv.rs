//! A key-value store with compare-and-set, expiring entries and watches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use althing_engine_api::engine::{Condition, Entry, ListedKey, Write};
use althing_engine_api::engine::{Page, Wakes, Written, check_name};
use althing_engine_api::{Error, ErrorKind, clock};
use althing_macros::compile_once;
use futures_util::stream::{self, BoxStream};
use tokio::time::sleep;

use crate::locks::LockContext;

/// The watch of a worker rests this many times as long as its last read took, up to the limit. So
/// many workers do not keep a slow engine from catching up.
const REST_PER_READ: u32 = 20;
const REST_MAX: Duration = Duration::from_secs(5);

/// The engine's key-value store; created by `Althing::kv`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), althing::Error> {
/// use althing::kv::Write;
///
/// let kv = althing::Althing::connect("mem:").await?.kv();
/// let first = kv.put("color", "red").await?;
/// let second = kv.write(Write::put("color", "blue").if_revision(first)).await?;
/// assert!(second > Some(first));
/// assert_eq!(kv.write(Write::put("color", "green").if_revision(first)).await?, None);
/// assert_eq!(kv.get("color").await?.expect("the key exists").value, b"blue");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Kv {
    context: Arc<LockContext>,
}

impl Kv {
    pub(crate) fn new(context: &Arc<LockContext>) -> Self {
        Self { context: context.clone() }
    }

    /// Returns the entry of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    /// The key is invalid, or the engine fails the request.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        check_name("key", key)?;
        self.context.engine().read(key).await
    }

    /// Returns the entries whose keys start with `prefix`, sorted by key bytes. An empty prefix
    /// lists all entries.
    ///
    /// # Errors
    /// The engine fails the request.
    #[compile_once]
    pub async fn list(&self, prefix: &str) -> Result<Vec<Entry>, Error> {
        self.context.engine().list(prefix).await
    }

    /// Returns one page of keys, without their values. Its cost does not grow with the number of
    /// keys, except on ZooKeeper and on etcd, which visit all of them.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), althing::Error> {
    /// # let kv = althing::Althing::connect("mem:").await?.kv();
    /// # for key in ["user/1", "user/2", "user/3"] { kv.put(key, "").await?; }
    /// let first = kv.list_keys(&althing::Page::new("user/", 2)).await?;
    /// let second = kv.list_keys(&althing::Page::new("user/", 2).after(&first[1].key)).await?;
    /// assert_eq!(second[0].key, "user/3");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The prefix or the cursor has a control character, or the engine fails the request.
    #[compile_once]
    pub async fn list_keys(&self, page: &Page) -> Result<Vec<ListedKey>, Error> {
        page.validate()?;
        self.context.engine().list_keys(page).await
    }

    /// Returns one page of the names that follow `root` in keys, each with its revision.
    #[doc(hidden)]
    pub async fn list_names(&self, root: &str, page: &Page) -> Result<Vec<(String, u64)>, Error> {
        let keys = self.list_keys(&page.under(root)).await?.into_iter();
        Ok(keys.map(|listed| (listed.key[root.len()..].to_owned(), listed.revision)).collect())
    }

    /// Writes a value unconditionally and returns the new revision.
    ///
    /// # Errors
    /// See [`Kv::write`].
    pub async fn put(&self, key: &str, value: impl AsRef<[u8]>) -> Result<u64, Error> {
        let revision = self.write(Write::put(key, value)).await?;
        Ok(revision.expect("an unconditional write is never refused"))
    }

    /// Deletes a key. Succeeds if the key does not exist.
    ///
    /// # Errors
    /// See [`Kv::write`].
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        self.write(Write::delete(key)).await.map(|_| ())
    }

    /// Applies a conditional write. Returns the new revision, or `None` if the condition failed and
    /// nothing was written.
    ///
    /// # Errors
    /// The key is invalid, the engine does not support a TTL, or the engine fails the request.
    /// After [`ErrorKind::Unknown`], the write may or may not have taken effect.
    pub async fn write(&self, write: Write) -> Result<Option<u64>, Error> {
        check_name("key", &write.key)?;

        let guarantees = self.context.engine().guarantees();
        if write.ttl.is_some() && !guarantees.has_expiring_entries {
            let message = format!("{} does not support keys with a TTL", guarantees.engine);
            return Err(Error::new(ErrorKind::Unsupported, message));
        }
        if write.condition == Condition::Revision(0) {
            // No entry has revision 0, but some engines would read it as "the key is absent".
            return Ok(None);
        }

        Ok(match self.context.engine().write(&write).await? {
            Written::Done(revision) => Some(revision),
            Written::Refused => None,
        })
    }

    /// Returns a watch on the entries whose keys start with `prefix`.
    pub fn watch(&self, prefix: &str) -> KvWatch {
        let context = self.context.clone();
        KvWatch { context, prefix: prefix.to_owned(), known: None, latency: Duration::ZERO }
    }
}

/// Returns whether a key or a resource belongs to Althing's workers, jobs, schedules, shares or
/// transactions, also behind the `prefix` of another client's URL.
///
/// Such a key can hold secrets, commands that workers run, and URLs that a coordinator calls. A
/// tool that edits keys should neither show nor change its value.
pub fn is_reserved(name: &str) -> bool {
    reserved_prefix(name).is_some()
}

/// Returns whether a listing of the names that start with `prefix` shows `name`. It shows a
/// [reserved](is_reserved) name only if the prefix has the word `althing`.
pub fn is_listed(name: &str, prefix: &str) -> bool {
    prefix.contains("althing") || !is_reserved(name)
}

/// Returns the start of a [reserved](is_reserved) name. Every name with that start is reserved, so
/// a listing can skip them all.
pub fn reserved_prefix(name: &str) -> Option<&str> {
    const RESERVED_PREFIXES: [&str; 18] = [
        "althing/bindings/",
        "althing/crontabs/",
        "althing/decisions/",
        "althing/drains/",
        "althing/jobs/",
        "althing/job-",
        "althing/outbox",
        "althing/progress/",
        "althing/rates/",
        "althing/saga-",
        "althing/schedule-",
        "althing/schedules/",
        "althing/shared/",
        "althing/task-",
        "althing/shares/",
        "althing/transactions/",
        "althing/workers",
        "althing-transactions/",
    ];

    let mut starts = [0].into_iter().chain(name.match_indices('/').map(|(at, _)| at + 1));
    starts.find_map(|at| {
        let root = RESERVED_PREFIXES.iter().find(|root| name[at..].starts_with(**root))?;
        Some(&name[..at + root.len()])
    })
}

/// Follows the entries under a prefix; created by [`Kv::watch`].
#[derive(Debug)]
pub struct KvWatch {
    context: Arc<LockContext>,
    prefix: String,
    known: Option<Vec<Entry>>,
    /// The time that the last read has taken.
    latency: Duration,
}

/// A change of one key, reported by a [`KvWatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was created or overwritten.
    Set(Entry),
    /// The key was deleted or has expired.
    Deleted(String),
}

impl KvWatch {
    /// Waits for changes and returns them: first the written keys, then the deleted keys, each in
    /// key order. The first call returns all existing entries.
    ///
    /// Values that a key had between two calls are skipped. This method is cancel safe.
    ///
    /// # Errors
    /// The engine fails the request. The next call resumes from the same state.
    #[compile_once]
    pub async fn changed(&mut self) -> Result<Vec<Change>, Error> {
        let engine = self.context.engine();
        loop {
            if let Some(known) = &self.known {
                engine.wait_changed(&self.prefix, known).await?;
            }

            let now = engine.list(&self.prefix).await?;
            let is_first = self.known.is_none();
            let changes = diff(self.known.as_deref().unwrap_or_default(), &now);
            self.known = Some(now);

            if is_first || !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// Like [`Self::changed`], for a watch that each of many workers keeps all day. It rests for
    /// `interval` before each read but the first, and an engine without notifications gets no
    /// further requests. An error counts as a change.
    #[doc(hidden)]
    #[compile_once]
    pub async fn changed_at_most_every(&mut self, interval: Duration) {
        let engine = self.context.engine();
        loop {
            if let Some(known) = &self.known {
                sleep(interval.max((self.latency * REST_PER_READ).min(REST_MAX))).await;
                let is_notified = engine.guarantees().wakes == Wakes::Told;
                if is_notified && engine.wait_changed(&self.prefix, known).await.is_err() {
                    return;
                }
            }

            let start = clock::now();
            let now = engine.list(&self.prefix).await;
            self.latency = clock::since(start);

            let is_changed = now.as_ref().ok().is_none_or(|now| self.known.as_ref() != Some(now));
            self.known = Some(now.unwrap_or_default());
            if is_changed {
                return;
            }
        }
    }

    /// Converts this into a stream of the results of [`KvWatch::changed`].
    ///
    /// The stream never ends. It yields errors as items and continues after them, so stop or back
    /// off on an error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Vec<Change>, Error>> {
        Box::pin(stream::unfold(self, async |mut this| {
            let item = this.changed().await;
            Some((item, this))
        }))
    }
}

fn diff(before: &[Entry], now: &[Entry]) -> Vec<Change> {
    let mut gone: BTreeMap<&str, &Entry> =
        before.iter().map(|entry| (&*entry.key, entry)).collect();

    let mut changes = Vec::new();
    for entry in now {
        if gone.remove(&*entry.key) != Some(entry) {
            changes.push(Change::Set(entry.clone()));
        }
    }

    changes.extend(gone.into_keys().map(|key| Change::Deleted(key.to_owned())));
    changes
}
