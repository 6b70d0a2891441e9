//! The topics of a group.
//!
//! | Topic | Holds |
//! |---|---|
//! | `althing.queue.QUEUE` | the messages |
//! | `althing.groups.QUEUE` | a register with the names of the groups |
//! | `althing.state.QUEUE.GROUP` | a register with the group's record |
//! | `althing.dead.QUEUE.GROUP` | its dead messages |
//! | `althing.removed.QUEUE.GROUP` | a register with the dead messages that are gone |

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use althing_engine_api::queue::GroupName;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::client::Client;
use super::limits::Checked;
use super::register::Register;
use super::topic::Topic;
use crate::broker::ledger::{Log, State};
use crate::broker::{Envelope, Window, hash};

/// Maximum number of registers that a client keeps. Each can have a consumer with its threads.
const REGISTERS_MAX: usize = 64;
/// Maximum number of messages that are replayed singly while an older one stays dead.
const HOLES_MAX: usize = 50_000;

/// A client, and the registers that it has used.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) client: Arc<Client>,
    registers: Mutex<HashMap<String, Arc<Register>>>,
    checked: Checked,
    /// Whether it has warned that it cannot delete records.
    has_warned: AtomicBool,
}

impl Cluster {
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self {
            client,
            registers: Default::default(),
            checked: Default::default(),
            has_warned: Default::default(),
        }
    }

    pub(super) fn register(&self, topic: String) -> Arc<Register> {
        let mut registers = self.registers.lock();
        if registers.len() >= REGISTERS_MAX {
            registers.retain(|_, register| Arc::strong_count(register) > 1);
        }
        let new = |name: &String| Arc::new(Register::new(Topic::new(&self.client, name.clone())));
        registers.entry(topic).or_insert_with_key(new).clone()
    }

    /// Logs a failed deletion. A transient error needs no warning, because the next deletion covers
    /// the same records.
    fn log_failed_deletion(&self, error: &Error) {
        if error.is_transient() || self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::debug!(%error, "cannot delete finished messages");
        } else {
            let hint = "allow Delete on the topics `althing.*`, and do not compact them";
            tracing::warn!(%error, hint, "cannot delete finished messages, so their topic grows");
        }
    }
}

/// Kafka treats `.` and `_` in topic names as colliding, so names with either get a hash.
pub(super) fn topic_name(kind: &str, names: &[&str]) -> String {
    let name = format!("althing.{kind}.{}", names.join("."));
    match names.iter().any(|name| name.contains(['.', '_'])) {
        true => format!("{name}.{:016x}", hash(&names.join("/"))),
        false => name,
    }
}

/// Parses the value of a queue's register of groups.
pub(super) fn parse_groups(value: &[u8]) -> BTreeSet<GroupName> {
    let lines = String::from_utf8_lossy(value);
    let names = lines.lines().filter_map(|line| line.split_once('/'));
    names.filter_map(|(queue, group)| GroupName::new(queue, group).ok()).collect()
}

#[derive(Clone, Debug)]
pub(super) struct Group {
    cluster: Arc<Cluster>,
    name: GroupName,
    pub(super) messages: Arc<Topic>,
    pub(super) groups: Arc<Register>,
    state: Arc<Register>,
    pub(super) dead: Arc<Topic>,
    removed: Arc<Register>,
}

/// The offsets in the topic of dead messages that are still dead.
#[derive(Debug)]
pub(super) struct Dead {
    range: Range<u64>,
    holes: BTreeSet<u64>,
}

impl Dead {
    fn decode(removed: &[u8], range: Range<u64>) -> Result<Self, Error> {
        let fields = if removed.is_empty() { vec![0] } else { Window::decode(removed)?.1 };
        let start = range.start.max(fields.first().copied().unwrap_or(0));
        let range = start..range.end.max(start);
        let holes = fields.into_iter().skip(1).filter(|hole| *hole >= start).collect();
        Ok(Self { range, holes })
    }

    pub(super) fn count(&self) -> u64 {
        self.range.end - self.range.start - self.holes.range(self.range.clone()).count() as u64
    }

    /// Returns the offsets from `first` on.
    pub(super) fn offsets(&self, first: u64) -> impl Iterator<Item = u64> {
        (first.max(self.range.start)..self.range.end).filter(|it| !self.holes.contains(it))
    }
}

impl Group {
    pub(super) fn new(cluster: &Arc<Cluster>, name: &GroupName) -> Self {
        let own = |kind| topic_name(kind, &[name.queue(), name.group()]);
        Self {
            cluster: cluster.clone(),
            name: name.clone(),
            messages: Topic::new(&cluster.client, topic_name("queue", &[name.queue()])),
            groups: cluster.register(topic_name("groups", &[name.queue()])),
            state: cluster.register(own("state")),
            dead: Topic::new(&cluster.client, own("dead")),
            removed: cluster.register(own("removed")),
        }
    }

    /// Creates all topics except that of the messages.
    pub(super) async fn create_topics(&self) -> Result<(), Error> {
        let groups = self.groups.create();
        let state = self.state.create();
        tokio::try_join!(self.dead.create(None), groups, state, self.removed.create()).map(drop)
    }

    /// Returns whether the topics of the new and the dead messages exist.
    pub(super) async fn has_topics(&self) -> Result<bool, Error> {
        Ok(self.messages.exists().await? && self.dead.exists().await?)
    }

    /// Fails if Kafka would delete records of the topics that the queue's groups share.
    pub(super) async fn check_shared_limits(&self) -> Result<(), Error> {
        let checked = &self.cluster.checked;
        tokio::try_join!(checked.log(&self.messages), checked.register(&self.groups.topic))
            .map(drop)
    }

    /// Fails if Kafka would delete records of any of its topics.
    pub(super) async fn check_limits(&self) -> Result<(), Error> {
        let checked = &self.cluster.checked;
        let [state, removed] = [&self.state, &self.removed].map(|it| checked.register(&it.topic));
        tokio::try_join!(self.check_shared_limits(), checked.log(&self.dead), state, removed)
            .map(drop)
    }

    pub(super) async fn is_listed(&self) -> Result<bool, Error> {
        Ok(parse_groups(&self.groups.load().await?.1).contains(&self.name))
    }

    /// Adds the group to the queue's register, or removes it.
    pub(super) async fn set_listed(&self, is_listed: bool) -> Result<(), Error> {
        let change = |value: &[u8]| {
            let mut groups = parse_groups(value);
            groups.remove(&self.name);
            groups.extend(is_listed.then(|| self.name.clone()));
            Ok((groups.iter().flat_map(|it| format!("{it}\n").into_bytes()).collect(), ()))
        };
        self.groups.update(change).await
    }

    pub(super) async fn dead(&self) -> Result<Dead, Error> {
        let removed = self.removed.load().await?.1;
        Dead::decode(&removed, self.dead.range().await?.unwrap_or(0..0))
    }

    /// Removes the dead messages at `offsets`, or else all. Returns their number.
    pub(super) async fn remove_dead(&self, offsets: Option<&[u64]>) -> Result<u64, Error> {
        let Some(range) = self.dead.range().await? else { return Ok(0) };
        let change = |removed: &[u8]| {
            let mut dead = Dead::decode(removed, range.clone())?;
            let before = dead.count();
            match offsets {
                Some(offsets) => dead.holes.extend(offsets),
                None => dead.range.start = dead.range.end,
            }
            let start = dead.offsets(0).next().unwrap_or(dead.range.end);
            let fields: Vec<u64> =
                [start].into_iter().chain(dead.holes.range(start..).copied()).collect();
            if fields.len() > HOLES_MAX {
                let message = "too many dead messages were replayed ahead of older ones";
                return Err(Error::new(ErrorKind::Server, message).with_hint("replay or purge all"));
            }
            Ok((Window::default().encode(&fields), (before - dead.count(), start)))
        };
        let (count, start) = self.removed.update(change).await?;
        if let Err(error) = self.dead.delete_before(start, range).await {
            self.cluster.log_failed_deletion(&error);
        }
        Ok(count)
    }

    async fn delete_finished(&self) -> Result<(), Error> {
        let range = self.range().await?;
        let mut floor = range.end;
        let groups = parse_groups(&self.groups.load().await?.1);
        for name in &groups {
            let state = self.cluster.register(topic_name("state", &[name.queue(), name.group()]));
            floor =
                State::decode(&state.load().await?.1)?.map_or(floor, |it| floor.min(it.floor()));
        }
        self.messages.delete_before(floor, range).await
    }
}

#[async_trait]
#[prove_send_once]
impl Log for Group {
    async fn load(&self) -> Result<(u64, Vec<u8>), Error> {
        self.state.load().await
    }

    async fn store(&self, version: u64, bytes: Vec<u8>) -> Result<Option<u64>, Error> {
        self.state.store(version, bytes).await
    }

    async fn range(&self) -> Result<Range<u64>, Error> {
        Ok(self.messages.range().await?.unwrap_or(0..0))
    }

    async fn read(&self, numbers: &[u64]) -> Result<Vec<Option<Envelope>>, Error> {
        self.messages.read(numbers.to_vec()).await
    }

    async fn bury(&self, dead: Vec<(u64, Envelope)>) -> Result<(), Error> {
        let copies: Vec<_> = dead.into_iter().map(|(_, envelope)| envelope).collect();
        self.dead.append(&copies).await.map(drop)
    }

    fn trim(&self) {
        let group = self.clone();
        althing_spawn::task(async move {
            if let Err(error) = group.delete_finished().await {
                group.cluster.log_failed_deletion(&error);
            }
        });
    }
}
