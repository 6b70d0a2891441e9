//! The settings of a node, and its start.

use std::time::{Duration, SystemTime};

use althing_core::Random;
use althing_engine_api::sync::Mutex;
use althing_gossip::Start;
use althing_macros::compile_once;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::address::{self, Seeds};
use super::driver::Driver;
use super::{Gossip, Keys, Member, Name, Tags, input_error};
use crate::{Error, ErrorKind};

const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How many probe intervals a joining node waits until an earlier node with its name is found dead.
const NAME_CONFLICT_PROBES: u32 = 60;

/// The settings of a node. [`Gossip::builder`] creates them.
#[derive(Clone, Debug)]
#[must_use = "a node does nothing until it joins"]
pub struct Builder {
    name: String,
    listen: String,
    advertise: Option<String>,
    seeds: Vec<String>,
    tags: Vec<(String, String)>,
    keys: Option<Keys>,
    probe_interval: Duration,
}

impl Builder {
    pub(super) fn new(name: String, listen: String) -> Self {
        Self {
            name,
            listen,
            advertise: None,
            seeds: Vec::new(),
            tags: Vec::new(),
            keys: None,
            probe_interval: Duration::from_secs(1),
        }
    }

    /// Adds the `HOST:PORT` of a node to join. A name stands for all of its addresses, and is
    /// looked up again as long as this node runs. All nodes can have the same seeds.
    pub fn seed(mut self, address: impl Into<String>) -> Self {
        self.seeds.push(address.into());
        self
    }

    /// Adds a tag.
    pub fn tag(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.tags.push((key.into(), value.into()));
        self
    }

    /// Sets the keys. A node without any stays on loopback, where each local user can join it.
    pub fn keys(self, keys: Keys) -> Self {
        Self { keys: Some(keys), ..self }
    }

    /// Sets the `HOST:PORT` at which others reach this node, as behind a port mapping.
    pub fn advertise(self, address: impl Into<String>) -> Self {
        Self { advertise: Some(address.into()), ..self }
    }

    /// Sets how often this node probes a member. It takes one for failed after about seven such
    /// intervals. The default is a second.
    pub fn probe_interval(self, probe_interval: Duration) -> Self {
        Self { probe_interval, ..self }
    }

    /// Starts the node, and returns when it has the members of a seed. If no seed answers, it logs
    /// that, returns alone and goes on trying. On `0.0.0.0` of a machine with several addresses, it
    /// first waits until the name of a seed resolves.
    ///
    /// # Errors
    /// A setting is invalid, the port is taken, the seeds have other keys, or a living node has
    /// this name.
    #[compile_once]
    pub async fn join(self) -> Result<Gossip, Error> {
        let Self { name, listen, advertise, seeds, tags, keys, probe_interval } = self;
        if !(PROBE_INTERVAL_MIN..=PROBE_INTERVAL_MAX).contains(&probe_interval) {
            return Err(Error::new(ErrorKind::Input, "a probe interval is from 50 ms to a minute"));
        }

        let name = Name::new(&name).map_err(input_error)?;
        let none = Tags::default();
        let changes = tags.iter().map(|(key, value)| (key.as_str(), Some(value.as_str())));
        let tags = none.changed(changes).map_err(input_error)?;

        let sockets = address::bind(&listen, advertise.as_deref(), &seeds, keys.is_some()).await?;
        let address = sockets.address;
        let seeds = Seeds::new(seeds, sockets.address);

        let unix_millis = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let random = Random::new(rand::random());
        let start = Start { name: name.clone(), address, tags, unix_millis, random };
        let keys = keys.unwrap_or_else(Keys::well_known);
        if advertise.is_some() {
            sockets.require_own_address(&keys).await?;
        }

        let (driver, task) = Driver::spawn(start, sockets, seeds.clone(), keys, probe_interval);
        let gossip = Gossip { driver, task, ring: Mutex::new(None) };
        gossip.contact_seeds(&seeds).await?;

        // The earlier node may be the former life of this one, whose death is still unknown.
        let has_name = |list: &Vec<Member>| {
            std::future::ready(
                list.iter().any(|member| member.name == name && member.address == address),
            )
        };
        let mut lists = gossip.driver.watch_members().filter(has_name);
        match timeout(probe_interval * NAME_CONFLICT_PROBES, lists.next()).await {
            Ok(None) => Err(gossip.failed().await),
            _ => Ok(gossip),
        }
    }
}

impl Gossip {
    async fn contact_seeds(&self, seeds: &Seeds) -> Result<(), Error> {
        let (addresses, mut problem) = seeds.resolve().await;
        let exchanges = addresses.into_iter().map(|seed| self.driver.exchange_state_with(seed));
        let mut exchanges = FuturesUnordered::from_iter(exchanges);
        let is_refusal =
            |error: &Error| matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported);

        while let Some(result) = exchanges.next().await {
            let Err(error) = result else { return Ok(()) };
            problem = problem.filter(is_refusal).or(Some(error));
        }

        match problem {
            Some(error) if is_refusal(&error) => return Err(error),
            Some(error) => tracing::warn!("no seed answers, and this node goes on trying: {error}"),
            None => {}
        }
        Ok(())
    }
}
