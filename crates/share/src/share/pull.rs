//! Gets the manifest and the pieces from other peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use althing_client::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind, clock};
use althing_spawn::{JoinSetExt as _, blocking};
use althing_swarm::{LANES, Manifest, Message, SILENCE_MAX, Trouble};
use rand::seq::SliceRandom as _;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Share;
use super::content::Content;
use super::files::digest;
use super::link::{Link, unexpected_message};
use super::network::Network;
use super::serve::ConnectionEnd;
use super::swarm::{Swarm, now};
use super::tracker::{Contact, ShareRecord, hex, parse_digest};

/// The pause while there is no peer to ask.
const NO_PEER_PAUSE: Duration = Duration::from_millis(50);
/// The pause between two searches for a share that has no peer.
const SEARCH_PAUSE: Duration = Duration::from_millis(250);
/// The number of peers that one search asks for the manifest.
const ASKED_PEERS_MAX: usize = 3;

/// When something last arrived, and why a peer last failed.
struct LastProgress(Mutex<(Duration, Option<String>)>);

/// Waits until the name has a peer, and fetches the manifest from it.
pub(super) async fn wait_for_manifest(
    share: &Share,
    network: &Network,
    listener: &TcpListener,
) -> Result<(ShareRecord, Content), Error> {
    let wanted = share.digest.as_deref().map(parse_digest).transpose()?;
    let activity = LastProgress::new();
    loop {
        let current = share.read_record().await?;
        if let Some(record) =
            current.filter(|record| wanted.is_none_or(|wanted| wanted == record.digest))
        {
            let presence = record.presence(share, network);
            let found = tokio::select! {
                found = search_manifest(share, network, &record, &activity) => found?,
                never = presence.run(listener) => match never {},
            };
            if let Some(content) = found {
                return Ok((record, content));
            }
        } else if activity.has_timed_out(share) {
            return Err(match current {
                Some(record) => other_version_error(share, &record),
                None => activity.timeout_error(format!("there is no share `{}`", share.name)),
            });
        }
        sleep(SEARCH_PAUSE).await;
    }
}

/// Returns `None` if the name gets new content while this one has no peer.
async fn search_manifest(
    share: &Share,
    network: &Network,
    record: &ShareRecord,
    activity: &LastProgress,
) -> Result<Option<Content>, Error> {
    loop {
        let mut contacts = share.contacts(record).await?;
        contacts.shuffle(&mut rand::rng());
        for contact in contacts.iter().take(ASKED_PEERS_MAX) {
            match ask_manifest(network, contact, record).await {
                Ok(encoded) => return decode(encoded, &share.name).map(Some),
                Err(error) => activity.note_failure(contact, &error),
            }
        }

        if activity.has_timed_out(share) {
            return Err(
                activity.timeout_error(format!("no peer serves the share `{}`", share.name))
            );
        }
        sleep(SEARCH_PAUSE).await;
        if share.read_record().await?.is_none_or(|current| current.secret != record.secret) {
            return Ok(None);
        }
    }
}

async fn ask_manifest(
    network: &Network,
    contact: &Contact,
    record: &ShareRecord,
) -> io::Result<Vec<u8>> {
    let mut link = network.connect(&contact.address, contact.fingerprint, &record.secret).await?;
    link.send(&Message::AskManifest).await?;
    let encoded = link.receive_data(Manifest::BYTES_MAX, || {}).await?;
    if digest(&encoded) == record.digest { Ok(encoded) } else { Err(unexpected_message()) }
}

fn other_version_error(share: &Share, record: &ShareRecord) -> Error {
    let message = format!("the share `{}` has another digest: {}", share.name, hex(&record.digest));
    Error::new(ErrorKind::Unreachable, message)
        .with_hint("share the version that you want, and fetch again")
}

fn decode(encoded: Vec<u8>, name: &str) -> Result<Content, Error> {
    Content::decode(encoded).map_err(|error| {
        Error::new(ErrorKind::Input, format!("the share `{name}` is invalid")).with_source(error)
    })
}

/// Returns when all pieces are stored.
pub(super) async fn pull_all_pieces(swarm: &Arc<Swarm>) -> Result<(), Error> {
    let activity = Arc::new(LastProgress::new());
    let mut lanes = JoinSet::new();
    for lane in 0..LANES {
        lanes.spawn_boxed(run_lane(swarm.clone(), lane, activity.clone()));
    }

    loop {
        let before = clock::now();
        tokio::select! {
            Some(ended) = lanes.join_next() => return ended.expect("a lane does not panic"),
            () = sleep(SEARCH_PAUSE) => {}
        }
        // This process was paused, which says nothing of its peers.
        if clock::since(before) > SILENCE_MAX / 2 {
            activity.note_progress();
        }

        let missing = swarm.state.lock().pieces.first_missing();
        if let Some(piece) = missing.filter(|_| activity.has_timed_out(&swarm.share)) {
            let part =
                swarm.content.manifest.layout.parts(piece).next().expect("a piece is not empty");
            let path = String::from_utf8_lossy(&part.entry.path);
            return Err(activity.timeout_error(format!("no peer sends the rest of {path:?}")));
        }
    }
}

async fn run_lane(
    swarm: Arc<Swarm>,
    lane: usize,
    activity: Arc<LastProgress>,
) -> Result<(), Error> {
    let mut link: Option<(u64, Link)> = None;
    loop {
        let contact = {
            let state = swarm.state.lock();
            if state.pieces.is_complete() {
                return Ok(());
            }
            state.neighbours.choose(lane, now()).and_then(|id| state.contacts.get(&id).cloned())
        };

        let kept = link.take().filter(|(id, _)| Some(*id) == contact.as_ref().map(Contact::id));
        let Some(contact) = contact else {
            sleep(NO_PEER_PAUSE).await;
            continue;
        };

        let pull = async {
            let mut open = match kept {
                Some((_, link)) => link,
                None => swarm.connect(&contact).await?,
            };
            let trouble = pull_piece(&swarm, &mut open, &activity).await?;
            link = Some((contact.id(), open));
            Ok(trouble)
        };

        let trouble = match pull.await {
            Ok(None) => continue,
            Ok(Some(trouble)) => trouble,
            Err(ConnectionEnd::OfFiles(error)) => return Err(error),
            Err(ConnectionEnd::OfPeer(error)) => {
                activity.note_failure(&contact, &error);
                Trouble::Unreachable
            }
        };

        let is_new = swarm.state.lock().neighbours.report(contact.id(), trouble, now());
        if trouble == Trouble::Corrupt && is_new {
            logging::warn!("{} has sent a wrong piece, and is not asked again", contact.address);
            activity.note_failure(&contact, &io::Error::other("it has sent a wrong piece"));
        }
    }
}

async fn pull_piece(
    swarm: &Arc<Swarm>,
    link: &mut Link,
    activity: &LastProgress,
) -> Result<Option<Trouble>, ConnectionEnd> {
    let known = swarm.state.lock().pieces.known().clone();
    link.send(&Message::Want(known)).await?;
    let piece = match link.receive().await? {
        Message::Offer(piece) => piece,
        Message::Nothing => return Ok(Some(Trouble::Empty)),
        _ => return Err(unexpected_message().into()),
    };

    if !swarm.state.lock().pieces.accept(piece) {
        return Ok(link.send(&Message::Decline).await.map(|()| None)?);
    }

    let length = swarm.content.manifest.layout.piece_length(piece);
    let receive = async {
        link.send(&Message::Accept).await?;
        let data = link.receive_data(length, || activity.note_progress()).await?;
        let swarm = swarm.clone();
        Ok::<_, ConnectionEnd>(
            blocking(move || verify_and_store_piece(&swarm, piece, &data)).await?,
        )
    };
    let is_stored = receive.await;
    swarm.state.lock().pieces.abandon(piece);

    if is_stored? {
        return Ok(None);
    }
    // The peer is dropped, whether it hears of it or not.
    let _ = link.send(&Message::Damaged).await;
    Ok(Some(Trouble::Corrupt))
}

/// Returns `false`, and writes nothing, if `data` is not that piece.
fn verify_and_store_piece(swarm: &Swarm, piece: u32, data: &[u8]) -> Result<bool, Error> {
    let layout = &swarm.content.manifest.layout;
    if !swarm.content.matches_piece(piece, data) {
        return Ok(false);
    }
    swarm.with_root(|root| root.write_piece(layout, piece, data))?;

    let mut state = swarm.state.lock();
    let mut progress = swarm.report.progress.lock();
    progress.bytes += data.len() as u64;
    progress.received += data.len() as u64;
    state.pieces.store(piece);
    state.neighbours.feed(now());
    swarm.stored.notify_waiters();
    Ok(true)
}

impl LastProgress {
    fn new() -> Self {
        Self(Mutex::new((clock::now(), None)))
    }

    fn note_progress(&self) {
        self.0.lock().0 = clock::now();
    }

    fn note_failure(&self, contact: &Contact, error: &io::Error) {
        let cause = match error.kind() {
            io::ErrorKind::UnexpectedEof => "it has closed the connection".to_owned(),
            _ => error.to_string(),
        };
        self.0.lock().1 = Some(format!("the peer at {} failed last: {cause}", contact.address));
    }

    fn has_timed_out(&self, share: &Share) -> bool {
        clock::since(self.0.lock().0) >= share.wait
    }

    fn timeout_error(&self, message: String) -> Error {
        let error = Error::new(ErrorKind::Unreachable, message);
        match self.0.lock().1.clone() {
            None => error.with_hint("check the name, start `althing share`, and fetch again"),
            Some(cause) => error.with_source(io::Error::other(cause)).with_hint(
                "check that the source still runs, and that one of the two machines can dial \
                 the other; then fetch again",
            ),
        }
    }
}
