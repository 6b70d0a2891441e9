//! The configuration of one node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::runtime::members::{MemberInfo, is_peer_url};
use crate::runtime::tls::{
    AllowedNames, PeerTls, PemFiles, ReloadingTls, TlsFiles, TlsPolicy, explain,
};
use crate::runtime::{MemberAddress, Names, Settings};
use crate::{Consensus, Error, StateMachine};

/// The assumed size of a log entry, to turn a number of entries into bytes.
const SMALL_ENTRY_BYTES: u64 = 128;

/// The folder, the members and the protocol of a node. A mistake is reported when it is opened.
#[derive(Clone, Debug)]
#[must_use = "pass it to `Replicated::open`"]
pub struct Config {
    settings: Settings,
    members: Vec<String>,
    joins: bool,
    peer_names: AllowedNames,
    pub(crate) listen: Option<String>,
    pub(crate) allows_plain_text: bool,
    pub(crate) open_timeout: Duration,
    pub(crate) id_retention: Duration,
}

impl Config {
    /// Configures the node `name`. Each member is `NAME=HOST:PORT`, and this node is among them.
    ///
    /// The list founds the cluster. Once the folder has data, only the addresses in it count.
    pub fn new(
        folder: impl Into<PathBuf>,
        name: impl Into<String>,
        members: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Self {
        Self {
            settings: Settings {
                cluster_token: "state-machine".to_owned(),
                snapshot_entries: 100_000,
                corrupt_check_time: Duration::from_secs(60),
                request_timeout: Duration::from_secs(10),
                ..Settings::new(name, folder, Vec::new())
            },
            members: members.into_iter().map(|member| member.as_ref().to_owned()).collect(),
            joins: false,
            peer_names: AllowedNames::All,
            listen: None,
            allows_plain_text: false,
            open_timeout: Duration::from_secs(120),
            id_retention: Duration::from_secs(600),
        }
    }

    /// Names the cluster, to tell it from others of the same machine. The rules of
    /// [`StateMachine::NAME`] hold.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.settings.names.cluster = name.into();
        self
    }

    /// Chooses Raft, the default, or Multi-Paxos. It is the same on all members, for good.
    pub fn protocol(mut self, protocol: Consensus) -> Self {
        self.settings.consensus = protocol;
        self
    }

    /// Joins the running cluster of the other members, which must
    /// [add](crate::Replicated::add_member) this node. It has no effect on a folder with data.
    pub fn join(mut self, joins: bool) -> Self {
        self.joins = joins;
        self
    }

    /// Listens on this `HOST:PORT` instead of the address among the members.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.listen = Some(address.into());
        self
    }

    /// Uses mutual TLS with these PEM files, which are reloaded when they change.
    pub fn tls(
        mut self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
        authorities: impl Into<PathBuf>,
    ) -> Self {
        self.settings.peer_tls = Some(TlsFiles {
            certificate: certificate.into(),
            key: key.into(),
            authorities: Some(authorities.into()),
            revoked: None,
        });
        self
    }

    /// Listens beyond loopback without TLS and without a warning. Whoever reaches the port can act
    /// as a member.
    pub fn allow_plain_text(mut self) -> Self {
        self.allows_plain_text = true;
        self
    }

    /// Admits only the peers whose certificates are valid for one of these host names or addresses.
    /// By default, every certificate of the CA can act as a member.
    pub fn tls_peers(mut self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.peer_names = AllowedNames::Hosts(hosts.into_iter().map(Into::into).collect());
        self
    }

    /// Sets the least silence of a leader that starts an election. Default: 1 second.
    pub fn election_timeout(mut self, time: Duration) -> Self {
        self.settings.election_timeout = time;
        self.settings.heartbeat_interval = time / 10;
        self
    }

    /// Sets how long a call waits for a majority. Default: 10 seconds.
    pub fn request_timeout(mut self, time: Duration) -> Self {
        self.settings.request_timeout = time;
        self
    }

    /// Sets how long a node with an empty folder waits for its peers. Default: 2 minutes.
    pub fn open_timeout(mut self, time: Duration) -> Self {
        self.open_timeout = time;
        self
    }

    /// Sets the number of log entries between snapshots. Default: 100,000.
    pub fn snapshot_every(mut self, entries: u64) -> Self {
        self.settings.snapshot_entries = entries.max(1);
        self
    }

    /// Sets how often the members' states are compared. Default: 1 minute.
    pub fn compare_every(mut self, time: Duration) -> Self {
        self.settings.corrupt_check_time = time;
        self
    }

    /// Sets how long the ID of a command from this node is remembered. Default: 10 minutes.
    pub fn id_retention(mut self, time: Duration) -> Self {
        self.id_retention = time;
        self
    }

    /// Loads the TLS files of the node at `address`.
    pub(crate) fn open_tls(
        &self,
        address: &str,
    ) -> Result<Option<Arc<ReloadingTls<PeerTls>>>, Error> {
        let files = match &self.settings.peer_tls {
            Some(files) => files,
            None if self.peer_names == AllowedNames::All => return Ok(None),
            None => return Err(Error::input("`tls_peers` needs `tls`")),
        };

        let policy = TlsPolicy::default();
        let refusal = PemFiles::read(files, &policy).and_then(|pem| pem.peer_refusal(address));
        // The node could still dial its peers, so the mistake would show only on a second one.
        if let Some(error) = refusal.map_err(Error::of_node)? {
            let why = explain(&error);
            return Err(Error::input(format!("peers refuse the certificate of {address}: {why}")));
        }

        let tls = ReloadingTls::with_policy(files.clone(), &policy, self.peer_names.clone());
        tls.map(Some).map_err(Error::of_node)
    }

    pub(crate) fn listed_members(&self) -> Result<Vec<MemberAddress>, Error> {
        self.members.iter().map(|member| parse_member(member)).collect()
    }

    /// Validates it, and completes it from the folder.
    pub(crate) fn validated_settings<M: StateMachine>(&self) -> Result<Settings, Error> {
        let mut given = self.settings.clone();
        M::NAME.clone_into(&mut given.names.machine);
        if let Some(name) = [M::NAME, &given.names.cluster].iter().find(|it| !Names::is_valid(it)) {
            return Err(Error::input(format!(
                "the name {name:?} needs at most 64 letters, digits, `.`, `_` and `-`"
            )));
        }

        let times = [given.election_timeout, given.request_timeout, given.corrupt_check_time];
        if !times
            .iter()
            .all(|time| (Duration::from_millis(10)..=Duration::from_hours(8760)).contains(time))
        {
            return Err(Error::input("a timeout or an interval must be from 10 ms to a year"));
        }

        // Frequent snapshots ask for a short log.
        let between = given.snapshot_entries.saturating_mul(SMALL_ENTRY_BYTES);
        given.keep_bytes = between.min(given.keep_bytes as u64) as usize;
        given.members = self.listed_members()?;
        given.validate().map_err(Error::of_node)?;
        given.advertise_peer = given.own_addresses()[0].clone();

        let mut settings = given.clone();
        if settings.load_initial().map_err(Error::of_node)? {
            return reconcile_with_recorded(&given, settings);
        }

        if self.joins {
            settings.join = settings
                .members
                .drain(..)
                .filter(|member| member.name != given.name)
                .map(|member| member.peer)
                .collect();
            if settings.join.is_empty() {
                return Err(Error::input("joining needs another member in the list"));
            }
        }
        Ok(settings)
    }
}

pub(crate) fn check_address(address: &str) -> Result<(), Error> {
    if is_peer_url(&format!("https://{address}")) && !address.ends_with('/') {
        return Ok(());
    }
    Err(Error::input(format!("the address {address:?} is not HOST:PORT")))
}

fn parse_member(text: &str) -> Result<MemberAddress, Error> {
    let parts = text.split_once('=').map(|(name, address)| (name.trim(), address.trim()));
    let parts = parts.filter(|(name, _)| (1..=MemberInfo::STRING_SIZE_MAX).contains(&name.len()));
    let (name, peer) =
        parts.ok_or_else(|| Error::input(format!("the member {text:?} is not NAME=HOST:PORT")))?;
    check_address(peer)?;
    Ok(MemberAddress { name: name.to_owned(), peer: peer.to_owned() })
}

fn reconcile_with_recorded(given: &Settings, mut recorded: Settings) -> Result<Settings, Error> {
    let Settings { name, consensus, data, cluster_token, names, .. } = &recorded;
    let folder = data.display();
    if *cluster_token != given.cluster_token {
        return Err(Error::input(format!("the folder {folder} belongs to an Althing server")));
    }
    if !given.names.continues(names) {
        let own = &given.names;
        return Err(Error::input(format!("the folder {folder} belongs to {names}, not to {own}")));
    }
    if *name != given.name || *consensus != given.consensus {
        return Err(Error::input(format!(
            "the folder {folder} belongs to the member {name:?} with the protocol {consensus}"
        )));
    }

    recorded.names = given.names.clone();
    for member in &mut recorded.members {
        if let Some(listed) = given.members.iter().find(|listed| listed.name == member.name) {
            member.clone_from(listed);
        }
    }
    Ok(recorded)
}
