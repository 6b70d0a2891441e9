//! Gossip.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing::gossip::{self, Event, Keys, Member};
use althing::{Error, ErrorKind};
use futures_util::stream::once;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use pyo3::prelude::*;

use crate::call::Call;
use crate::convert::{Fields, Record, Seconds, raise};
use crate::process::Process;
use crate::ring::Ring;
use crate::shared::Shared;
use crate::stream::Stream;

/// Each tag with its new value. `None` removes it.
type Changes = BTreeMap<String, Option<String>>;

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Gossip {
    node: Arc<Shared<gossip::Gossip>>,
    #[pyo3(get)]
    address: String,
}

/// `althing._gossip.Joining`.
#[derive(FromPyObject)]
struct Joining {
    name: String,
    listen: String,
    seeds: Vec<String>,
    tags: BTreeMap<String, String>,
    keys: Option<String>,
    advertise: Option<String>,
    probe_interval: Seconds,
}

#[pymethods]
impl Gossip {
    #[staticmethod]
    fn join(py: Python<'_>, settings: Fields<Joining>) -> PyResult<Call> {
        let Joining { name, listen, seeds, tags, keys, advertise, probe_interval } = settings.0;
        let builder = gossip::Gossip::builder(name, listen).probe_interval(probe_interval.0);
        let builder = seeds.into_iter().fold(builder, gossip::Builder::seed);
        let builder = tags.into_iter().fold(builder, |it, (key, value)| it.tag(key, value));
        let builder = parse(keys)?.into_iter().fold(builder, gossip::Builder::keys);
        let builder = advertise.into_iter().fold(builder, gossip::Builder::advertise);
        let process = Process::current(py)?;
        Ok(Call::cancellable(process, async move {
            let node = builder.join().await?;
            let address = node.address().to_string();
            Ok(Self { node: Arc::new(Shared::new(process, node)), address })
        }))
    }

    fn members(&self, all: bool) -> PyResult<Vec<MemberRecord>> {
        self.running(|it| if all { it.all_members() } else { it.members() }).map(members)
    }

    /// Returns the ring with its nodes, or `None` if it is still the `known` one.
    fn ring(&self, known: &Ring) -> PyResult<Option<(Ring, Vec<String>)>> {
        let ring = self.running(gossip::Gossip::ring)?;
        let names = || ring.nodes().map(|node| node.id.clone()).collect();
        Ok((!Arc::ptr_eq(&ring, &known.0)).then(|| (Ring(ring.clone()), names())))
    }

    fn watch(&self) -> Stream {
        let node = self.node.clone();
        Stream::without_engine(move || {
            let events = node.peek(gossip::Gossip::watch)?.ok_or_else(left)?;
            let handle = node.handle()?;
            let failure = once(async move { handle.with(|it| it.failed().boxed()).await });
            Ok(events.map(event).map(Ok).chain(failure.filter_map(async |it| it.map(Err))))
        })
    }

    fn change_tags(&self, changes: Changes) -> PyResult<()> {
        self.running(|node| node.change_tags(borrowed(&changes)))?.map_err(raise)
    }

    fn set_keys(&self, keys: &str) -> PyResult<()> {
        let keys = Keys::parse(keys).map_err(raise)?;
        self.running(|node| node.set_keys(keys))
    }

    /// Ends when the node leaves, or with the error that has stopped it.
    fn ended(&self) -> PyResult<Call> {
        let node = self.node.handle().map_err(raise)?;
        let ended = async move { node.with(|it| it.failed().boxed()).await.map_or(Ok(()), Err) };
        Ok(Call::cancellable(self.node.process(), ended))
    }

    /// Does nothing in a forked child.
    fn leave(&self, py: Python<'_>) -> PyResult<Call> {
        self.node.end(py, gossip::Gossip::leave)
    }
}

impl Gossip {
    /// A node that has stopped raises its error, because no members would look like an answer.
    fn running<T>(&self, read: impl FnOnce(&gossip::Gossip) -> T) -> PyResult<T> {
        let result = self.node.peek(|node| {
            let _context = self.node.process().runtime.enter();
            let value = read(node);
            node.failed().now_or_never().map_or(Ok(value), Err)
        });
        result.and_then(|it| it.unwrap_or_else(|| Err(left()))).map_err(raise)
    }
}

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Remote(gossip::Remote);

#[pymethods]
impl Remote {
    #[new]
    fn new(address: String, keys: Option<String>, timeout: Seconds) -> PyResult<Self> {
        let remote = gossip::Remote::new(address).timeout(timeout.0);
        Ok(Self(parse(keys)?.into_iter().fold(remote, gossip::Remote::keys)))
    }

    fn members(&self, py: Python<'_>, all: bool) -> PyResult<Call> {
        let remote = self.0.clone();
        Ok(Call::cancellable(Process::current(py)?, async move {
            if all { remote.all_members().await } else { remote.members().await }.map(members)
        }))
    }

    fn watch(&self) -> Stream {
        let remote = self.0.clone();
        Stream::without_engine(move || {
            let remote = remote.clone();
            Ok(once(async move { remote.watch().await }).try_flatten().map_ok(event))
        })
    }

    fn change_tags(&self, py: Python<'_>, changes: Changes) -> PyResult<Call> {
        let remote = self.0.clone();
        Ok(Call::finishing(Process::current(py)?, async move {
            remote.change_tags(borrowed(&changes)).await.map(member)
        }))
    }
}

fn parse(keys: Option<String>) -> PyResult<Option<Keys>> {
    keys.as_deref().map(Keys::parse).transpose().map_err(raise)
}

fn borrowed(changes: &Changes) -> Vec<(&str, Option<&str>)> {
    changes.iter().map(|(key, value)| (key.as_str(), value.as_deref())).collect()
}

fn left() -> Error {
    Error::new(ErrorKind::Aborted, "the node has left").with_hint("join again")
}

type MemberRecord = Record<(String, String, &'static str, BTreeMap<String, String>, f64)>;

fn member(Member { name, address, status, tags, age, .. }: Member) -> MemberRecord {
    let tags = tags.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    let name = name.to_string();
    let address = address.to_string();
    Record("GossipMember", (name, address, status.name(), tags, age.as_secs_f64()))
}

fn members(members: Vec<Member>) -> Vec<MemberRecord> {
    members.into_iter().map(member).collect()
}

fn event(event: Event) -> Record<(&'static str, MemberRecord)> {
    Record("GossipEvent", (event.change.name(), member(event.member)))
}
