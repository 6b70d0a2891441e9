//! Answers the peers that pull from this one.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use althing_client::logging;
use althing_engine_api::Error;
use althing_spawn::{JoinSetExt as _, blocking};
use althing_swarm::{Message, OFFER_WAIT, PieceSet};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::Frame;
use super::link::{Link, unexpected_message};
use super::swarm::Swarm;

/// Maximum number of connections. Further ones wait.
const CONNECTIONS_MAX: usize = 256;
/// Maximum number of pieces in memory.
const BUFFERED_PIECES_MAX: usize = 16;

/// Why a connection ends.
pub(super) enum ConnectionEnd {
    OfPeer(io::Error),
    /// It ends this peer.
    OfFiles(Error),
}

/// Returns when a file of this peer is damaged.
pub(super) async fn serve_connections(
    swarm: &Arc<Swarm>,
    mut links: mpsc::Receiver<Link>,
) -> Error {
    let mut connections = JoinSet::new();
    let buffers = Arc::new(Semaphore::new(BUFFERED_PIECES_MAX));
    loop {
        tokio::select! {
            Some(link) = links.recv(), if connections.len() < CONNECTIONS_MAX => {
                connections.spawn_boxed(answer_requests(swarm.clone(), link, buffers.clone()));
            }
            Some(ended) = connections.join_next() => match ended {
                Ok(ConnectionEnd::OfFiles(error)) => return error,
                Ok(ConnectionEnd::OfPeer(error)) => logging::debug!(%error, "a receiver has left"),
                Err(error) => logging::error!(%error, "a connection has failed"),
            },
        }
    }
}

async fn answer_requests(
    swarm: Arc<Swarm>,
    mut link: Link,
    buffers: Arc<Semaphore>,
) -> ConnectionEnd {
    swarm.receivers.fetch_add(1, Ordering::Relaxed);
    let mut last_sent = None;

    let fault = loop {
        if let Err(fault) = answer_once(&swarm, &mut link, &buffers, &mut last_sent).await {
            break fault;
        }
    };

    swarm.receivers.fetch_sub(1, Ordering::Relaxed);
    fault
}

async fn answer_once(
    swarm: &Arc<Swarm>,
    link: &mut Link,
    buffers: &Semaphore,
    last_sent: &mut Option<u32>,
) -> Result<(), ConnectionEnd> {
    match (link.receive_frame().await?, last_sent.take()) {
        (Frame::Transfer(Message::AskManifest), _) => {
            link.send_data(&swarm.content.encoded).await?;
            // Not every receiver asks, and the source must warn all the same.
            has_source_changed(swarm).await;
            Ok(())
        }
        (Frame::AskChanged, _) => {
            Ok(link.send_frame(&Frame::Changed(has_source_changed(swarm).await)).await?)
        }
        (Frame::Transfer(Message::Want(known)), _) => {
            let Ok(piece) = timeout(OFFER_WAIT, wait_for_piece_offer(swarm, &known)).await else {
                return Ok(link.send(&Message::Nothing).await?);
            };
            let is_sent = offer_piece(swarm, link, buffers, piece).await;
            match is_sent {
                Ok(true) => *last_sent = Some(piece),
                _ => swarm.state.lock().pieces.withdraw(piece),
            }
            is_sent.map(drop)
        }
        // The receiver checks every piece, so this peer need not until then.
        (Frame::Transfer(Message::Damaged), Some(piece)) => {
            if swarm.content.matches_piece(piece, &read_piece(swarm, piece).await?) {
                return Err(unexpected_message().into());
            }
            Err(swarm
                .with_root(|root| root.changed_piece_error(&swarm.content.manifest.layout, piece))
                .into())
        }
        _ => Err(unexpected_message().into()),
    }
}

async fn has_source_changed(swarm: &Swarm) -> bool {
    let Some(original) = &swarm.original else { return false };
    original.has_changed().await
}

async fn wait_for_piece_offer(swarm: &Swarm, known: &PieceSet) -> u32 {
    loop {
        let stored = swarm.stored.notified();
        let offer = swarm.state.lock().pieces.offer(known);
        match offer {
            Some(piece) => return piece,
            None => stored.await,
        }
    }
}

/// Returns whether the receiver has taken the piece.
async fn offer_piece(
    swarm: &Arc<Swarm>,
    link: &mut Link,
    buffers: &Semaphore,
    piece: u32,
) -> Result<bool, ConnectionEnd> {
    link.send(&Message::Offer(piece)).await?;
    match link.receive().await? {
        Message::Accept => {}
        Message::Decline => return Ok(false),
        _ => return Err(unexpected_message().into()),
    }

    let _buffer = buffers.acquire().await;
    let data = read_piece(swarm, piece).await?;
    link.send_data(&data).await?;
    swarm.report.progress.lock().sent += data.len() as u64;
    Ok(true)
}

async fn read_piece(swarm: &Arc<Swarm>, piece: u32) -> Result<Vec<u8>, Error> {
    let swarm = swarm.clone();
    blocking(move || swarm.with_root(|root| root.read_piece(&swarm.content.manifest.layout, piece)))
        .await
}

impl From<io::Error> for ConnectionEnd {
    fn from(error: io::Error) -> Self {
        Self::OfPeer(error)
    }
}

impl From<Error> for ConnectionEnd {
    fn from(error: Error) -> Self {
        Self::OfFiles(error)
    }
}
