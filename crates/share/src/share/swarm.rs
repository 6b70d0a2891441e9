//! The life of a peer, and the state that its connections share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use althing_client::logging;
use althing_core::Time;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_swarm::{Kind, Neighbours, Pieces};
use tokio::sync::{Notify, mpsc};

use super::content::Content;
use super::destination::Destination;
use super::files::{BlockingWork, Root, digest};
use super::link::Link;
use super::listing::GroupMembership;
use super::network::{Network, Presence};
use super::original::Original;
use super::peer::{Complete, Phase, SharedProgress};
use super::staging::Staging;
use super::stream::Sender;
use super::tracker::{Contact, Role, ShareRecord, hex};
use super::{Share, freshness, pull, serve};

/// One peer that knows its manifest.
pub(super) struct Swarm {
    pub(super) share: Share,
    pub(super) record: ShareRecord,
    pub(super) content: Arc<Content>,
    /// Only a source has it, unless its name stands for one version anyway.
    pub(super) original: Option<Arc<Original>>,
    network: Network,
    /// A read holds it, so that the final rename takes no file from under it.
    root: RwLock<Root>,
    pub(super) state: Mutex<State>,
    /// Tells of each stored piece.
    pub(super) stored: Notify,
    /// The number of connections on which others pull.
    pub(super) receivers: AtomicUsize,
    pub(super) report: Arc<SharedProgress>,
}

pub(super) struct State {
    own: Contact,
    pub(super) pieces: Pieces,
    pub(super) neighbours: Neighbours,
    pub(super) contacts: BTreeMap<u64, Contact>,
}

/// What a peer has when it starts.
struct InitialContent {
    record: ShareRecord,
    content: Arc<Content>,
    root: Root,
    stored: Vec<u32>,
    role: Role,
}

pub(super) async fn serve(
    mut share: Share,
    path: PathBuf,
    report: Arc<SharedProgress>,
) -> Result<Infallible, Error> {
    share.key()?;
    let (network, listener) = Network::bind(&share).await?;
    report.begin_phase(Phase::Checking, 0, 0);

    let settings = share.clone();
    let original =
        BlockingWork::run(&report, move |work| Original::scan_and_hash(&settings, &path, work))
            .await?;
    let content = original.content.clone();
    let root = original.root.clone();
    let digest = digest(&content.encoded);

    if share.is_versioned {
        share.name = format!("{}/{}", share.name, hex(&digest));
    }
    let _ = report.sender.set(Sender::new(content.clone(), root.clone(), &report));

    let record = share.publish_digest(digest).await?;
    let stored = (0..content.manifest.layout.piece_count()).collect();
    let start = InitialContent { record, content, root, stored, role: Role::Source };
    let original = (!share.is_versioned).then(|| Arc::new(original));
    Swarm::new(share, start, original, network, report).run(listener, None).await
}

pub(super) async fn fetch(
    share: Share,
    folder: PathBuf,
    report: Arc<SharedProgress>,
) -> Result<Infallible, Error> {
    if let Some(name) =
        share.local_name.as_deref().filter(|name| Path::new(name).file_name() != Some(name))
    {
        return Err(Error::new(ErrorKind::Input, format!("{name:?} is no name for a copy"))
            .with_hint("write one name without `/`, and pass its folder separately"));
    }

    let (network, listener) = Network::bind(&share).await?;
    let (record, content) = pull::wait_for_manifest(&share, &network, &listener).await?;
    let content = Arc::new(content);
    let former = if share.replaces { share.former_versions().await? } else { Vec::new() };

    let settings = share.clone();
    let similar = share.similar.clone();
    let prepare = move |work: &BlockingWork| {
        work.report.begin_phase(Phase::Checking, 0, content.manifest.layout.size());
        let destination = Destination::new(settings, &folder, content.clone(), record, former)?;
        if destination.adopt_if_in_place(work)? {
            let stored = (0..content.manifest.layout.piece_count()).collect();
            let root = Root(destination.path);
            return Ok((
                InitialContent { record, content, root, stored, role: Role::Complete },
                None,
            ));
        }
        let staging = Staging::open(&destination.target.0)?;
        let stored = staging.prepare(&content, &record.digest, &similar, work)?;
        let start =
            InitialContent { record, content, root: staging.root(), stored, role: Role::Fetching };
        Ok::<_, Error>((start, Some((staging, destination))))
    };

    let (start, staging) = BlockingWork::run(&report, prepare).await?;
    Swarm::new(share, start, None, network, report).run(listener, staging).await
}

impl Swarm {
    fn new(
        share: Share,
        start: InitialContent,
        original: Option<Arc<Original>>,
        network: Network,
        report: Arc<SharedProgress>,
    ) -> Arc<Self> {
        let InitialContent { record, content, root, stored, role } = start;
        let address = network.address.clone();
        let layout = &content.manifest.layout;
        report.progress.lock().address = Some(address.clone());

        let own = Contact { role, address, fingerprint: network.identity.fingerprint };
        let mut pieces = Pieces::new(layout.piece_count(), own.id());
        stored.iter().for_each(|piece| pieces.store(*piece));
        let bytes = stored.iter().map(|piece| layout.piece_length(*piece) as u64).sum();
        report.begin_phase(Phase::Fetching, bytes, layout.size());

        let neighbours = Neighbours::new(own.id(), now());
        let state = Mutex::new(State { own, pieces, neighbours, contacts: BTreeMap::new() });
        let root = RwLock::new(root);
        let stored = Notify::new();
        let receivers = AtomicUsize::new(0);
        Arc::new(Self {
            share,
            record,
            content,
            original,
            network,
            root,
            state,
            stored,
            receivers,
            report,
        })
    }

    /// Serves until its files are damaged. With a `staging` folder, it also fetches.
    async fn run(
        self: Arc<Self>,
        listener: tokio::net::TcpListener,
        staging: Option<(Staging, Destination)>,
    ) -> Result<Infallible, Error> {
        let own = self.state.lock().own.clone();
        let mut listing = GroupMembership::new(&self.share, self.share.peer_group(&self.record));
        listing.set_payload(Some(own.payload())).await?;

        let (incoming, links) = mpsc::channel(1);
        let presence = self.record.presence(&self.share, &self.network);
        let presence = Presence { incoming: Some(incoming), ..presence };

        let transfer = async {
            if let Some((staging, destination)) = staging {
                pull::pull_all_pieces(&self).await?;
                let swarm = self.clone();
                // The last check has a report of its own, so that the progress does not go back.
                BlockingWork::run(&Arc::default(), move |work| {
                    swarm.verify_and_install(staging, &destination, work)
                })
                .await?;
            }
            Ok(())
        };

        let complete = async {
            let is_outdated = own.role != Role::Source
                && freshness::check_outdated_during(&self, transfer).await?;
            self.report_complete(is_outdated);
            std::future::pending().await
        };

        tokio::select! {
            result = complete => result,
            error = serve::serve_connections(&self, links) => Err(error),
            never = presence.run(&listener) => match never {},
            never = self.follow_contacts() => match never {},
            never = self.stay_listed(listing) => match never {},
        }
    }

    fn verify_and_install(
        &self,
        staging: Staging,
        destination: &Destination,
        work: &BlockingWork,
    ) -> Result<(), Error> {
        staging.verify(&self.content, work)?;

        let stop_reads = || self.root.write().unwrap_or_else(PoisonError::into_inner);
        let mut root = None;
        destination.move_into_place(&staging, work, || _ = root.get_or_insert_with(stop_reads))?;
        *root.unwrap_or_else(stop_reads) = Root(destination.path.clone());

        self.state.lock().own.role = Role::Complete;
        staging.sync_and_remove()
    }

    fn report_complete(&self, is_outdated: bool) {
        let layout = &self.content.manifest.layout;
        let digest = hex(&self.record.digest);
        let files = layout.entries().iter().filter(|entry| matches!(entry.kind, Kind::File { .. }));
        let files = files.count() as u64;
        let bytes = layout.size();

        self.report.begin_phase(Phase::Serving, bytes, bytes);
        let path = self.with_root(|root| root.0.clone());
        self.report.complete.send_replace(Some(Complete {
            path,
            digest,
            files,
            bytes,
            is_outdated,
        }));
    }

    pub(super) async fn connect(&self, peer: &Contact) -> std::io::Result<Link> {
        self.network.connect(&peer.address, peer.fingerprint, &self.record.secret).await
    }

    pub(super) fn with_root<T>(&self, action: impl FnOnce(&Root) -> T) -> T {
        action(&self.root.read().unwrap_or_else(PoisonError::into_inner))
    }

    async fn stay_listed(&self, mut listing: GroupMembership) -> Infallible {
        let mut polls = self.network.members.subscribe();
        let mut is_failing = false;
        let mut is_newest = self.state.lock().own.role == Role::Source;

        loop {
            let payload = self.state.lock().own.payload();
            let refresh = async {
                listing.set_payload(Some(payload)).await?;
                if is_newest && !self.share.restore_lost_record(&self.record).await? {
                    logging::warn!(
                        "`{}` has newer content; only fetches that have started get this one",
                        self.share.name
                    );
                    is_newest = false;
                }
                Ok::<_, Error>(())
            };

            let error = refresh.await.err();
            if let Some(error) = error.as_ref().filter(|_| !is_failing) {
                logging::warn!("cannot list this peer of `{}`: {error}", self.share.name);
            }
            is_failing = error.is_some();
            let _ = polls.changed().await;
        }
    }

    /// While the engine fails, the transfer goes on among the known peers.
    async fn follow_contacts(&self) -> Infallible {
        let mut polls = self.network.members.subscribe();
        loop {
            self.update_contacts(self.network.listed(Contact::parse));
            let _ = polls.changed().await;
        }
    }

    fn update_contacts(&self, found: Vec<Contact>) {
        let mut state = self.state.lock();
        let State { own, neighbours, contacts, .. } = &mut *state;
        *contacts = found.into_iter().map(|contact| (contact.id(), contact)).collect();
        contacts.remove(&own.id());
        neighbours.set_members(contacts.keys().copied());

        let count = |role| contacts.values().filter(|contact| contact.role == role).count();
        let fetching = count(Role::Fetching);
        *self.report.is_needed.lock() =
            self.receivers.load(Ordering::Relaxed) > 0 || fetching > 0 && count(Role::Source) == 0;
        let mut progress = self.report.progress.lock();
        (progress.peers, progress.fetching) = (contacts.len(), fetching);
    }
}

pub(super) fn now() -> Time {
    Time::from_nanos(clock::now().as_nanos() as u64)
}
