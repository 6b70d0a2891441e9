//! Sends content through one stream that the caller trusts, to a receiver without engine or port.
//!
//! ```text
//! receiver                                 sender
//!    | Hello(digest of the content) ------> |
//!    | <-------------------- Data(manifest) |
//!    | Want(what it has) -----------------> |
//!    | <----- Offer(i), Data, for all other |  or Damaged, if a file has changed
//!    | Accept, when the copy is in place -> |  and again from the start, for further content
//! ```
//!
//! Neither side has a time limit, because the other may read a large copy or wait for room. The
//! stream must fail when its other end is gone.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;
use althing_spawn::blocking;
use althing_swarm::{Digest, Manifest, Message, Pieces};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

use super::content::Content;
use super::files::{BlockingWork, Root, digest, file_error};
use super::link::{Link, unexpected_message};
use super::peer::SharedProgress;
use super::scan;
use super::selection::Selection;
use super::serve::ConnectionEnd;
use super::staging::Staging;
use super::tracker::{hex, parse_digest};

/// The content of a source. [`Peer::sender`](super::Peer::sender) returns it.
#[derive(Clone, Debug)]
pub struct Sender {
    content: Arc<Content>,
    digest: Digest,
    root: Root,
    failure: watch::Sender<Option<Error>>,
    is_copied: Arc<AtomicBool>,
}

/// The end of a stream whose other end is with [`serve`].
pub struct Receiver<S>(Link<S>);

/// Answers a [`Receiver`] until it closes the stream.
///
/// # Errors
/// The stream breaks within a transfer, or a file has changed. That also fails its source.
pub async fn serve(
    senders: &[Sender],
    stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut link = Link::new(stream, Duration::MAX);
    loop {
        let wanted = match link.receive().await {
            Ok(Message::Hello(digest)) => digest,
            Ok(_) => return Err(unexpected_message()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        };
        let Some(sender) = senders.iter().find(|sender| sender.digest == wanted) else {
            link.send(&Message::Nothing).await?;
            return Err(io::Error::other("the receiver asks for files that are not sent"));
        };
        sender.send(&mut link).await?;
    }
}

impl Sender {
    pub(super) fn new(content: Arc<Content>, root: Root, report: &SharedProgress) -> Self {
        let digest = digest(&content.encoded);
        Self { content, digest, root, failure: report.error.clone(), is_copied: Arc::default() }
    }

    /// Reads all files of `path`, for receivers alone. Its modes do not travel.
    ///
    /// # Errors
    /// A file cannot be read, or changes meanwhile.
    #[compile_once]
    pub async fn of_path(path: PathBuf, selection: Selection) -> Result<Self, Error> {
        let report = Arc::default();
        let read = move |work: &BlockingWork| {
            let root = Root(path.canonicalize().map_err(|error| file_error("read", &path, error))?);
            let (content, _) = scan::scan_content(&root, b"files", &selection, work)?;
            Ok::<_, Error>((content.with_implied_modes(), root))
        };

        let (content, root) = BlockingWork::run(&report, read).await?;
        Ok(Self::new(Arc::new(content), root, &report))
    }

    /// Returns what [`Receiver::fetch`] asks for.
    pub fn digest(&self) -> String {
        hex(&self.digest)
    }

    /// Returns whether a receiver has reported a whole copy.
    pub fn is_copied(&self) -> bool {
        self.is_copied.load(Ordering::Relaxed)
    }

    async fn send(&self, link: &mut Link<impl AsyncRead + AsyncWrite + Unpin>) -> io::Result<()> {
        link.send_data(&self.content.encoded).await?;
        let Message::Want(known) = link.receive().await? else { return Err(unexpected_message()) };

        for piece in
            (0..self.content.manifest.layout.piece_count()).filter(|piece| !known.contains(*piece))
        {
            let sender = self.clone();
            match blocking(move || sender.read_verified_piece(piece)).await {
                Ok(data) => {
                    link.send(&Message::Offer(piece)).await?;
                    link.send_data(&data).await?;
                }
                Err(error) => {
                    self.failure.send_replace(Some(error.clone()));
                    link.send(&Message::Damaged).await?;
                    return Err(io::Error::other(error));
                }
            }
        }

        let Message::Accept = link.receive().await? else { return Err(unexpected_message()) };
        self.is_copied.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn read_verified_piece(&self, piece: u32) -> Result<Vec<u8>, Error> {
        let layout = &self.content.manifest.layout;
        let data = self.root.read_piece(layout, piece)?;
        if self.content.matches_piece(piece, &data) {
            Ok(data)
        } else {
            Err(self.root.changed_piece_error(layout, piece))
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Receiver<S> {
    /// Sends nothing yet.
    pub const fn new(stream: S) -> Self {
        Self(Link::new(stream, Duration::MAX))
    }

    /// Puts the content with this `digest` at `target`, in place of whatever is there. Pieces that
    /// are there or in `similar` copies do not travel.
    ///
    /// # Errors
    /// [`ErrorKind::Unreachable`] if the stream breaks. The stream is of no use after any error.
    pub async fn fetch(
        &mut self,
        digest: &str,
        target: PathBuf,
        similar: Vec<PathBuf>,
    ) -> Result<(), Error> {
        let wanted = parse_digest(digest)?;
        self.transfer(wanted, Root(target), similar).await.map_err(|fault| match fault {
            ConnectionEnd::OfFiles(error) => error,
            ConnectionEnd::OfPeer(error) => {
                Error::new(ErrorKind::Unreachable, "the transfer has broken off").with_source(error)
            }
        })
    }

    async fn transfer(
        &mut self,
        wanted: Digest,
        target: Root,
        similar: Vec<PathBuf>,
    ) -> Result<(), ConnectionEnd> {
        self.0.send(&Message::Hello(wanted)).await?;
        let encoded = self.0.receive_data(Manifest::BYTES_MAX, || {}).await?;
        if digest(&encoded) != wanted {
            return Err(unexpected_message().into());
        }

        let content = Arc::new(Content::decode(encoded).map_err(io::Error::other)?);
        let count = content.manifest.layout.piece_count();
        let replaces = target.0.symlink_metadata().is_ok();

        let version = content.clone();
        let prepare = move |work: &BlockingWork| {
            if matches!(scan::first_difference(&target, &version.manifest, work), Ok(None)) {
                return Ok(((0..count).collect(), None));
            }
            let staging = Staging::open(&target.0)?;
            Ok::<_, Error>((staging.prepare(&version, &wanted, &similar, work)?, Some(staging)))
        };
        let (stored, staging) = BlockingWork::run(&Arc::default(), prepare).await?;

        let mut pieces = Pieces::new(count, 0);
        stored.into_iter().for_each(|piece| pieces.store(piece));
        self.0.send(&Message::Want(pieces.known().clone())).await?;

        if let Some(staging) = staging {
            for piece in (0..count).filter(|piece| !pieces.known().contains(*piece)) {
                self.receive_piece(content.clone(), staging.root(), piece).await?;
            }
            let finish = move |work: &BlockingWork| {
                staging.verify(&content, work)?;
                staging.sync(&content)?;
                staging.move_into_place(replaces)?;
                staging.sync_and_remove()
            };
            BlockingWork::run(&Arc::default(), finish).await?;
        }
        Ok(self.0.send(&Message::Accept).await?)
    }

    async fn receive_piece(
        &mut self,
        content: Arc<Content>,
        root: Root,
        piece: u32,
    ) -> Result<(), ConnectionEnd> {
        match self.0.receive().await? {
            Message::Offer(offered) if offered == piece => {}
            Message::Damaged => {
                return Err(Error::new(ErrorKind::Aborted, "the source has changed").into());
            }
            _ => return Err(unexpected_message().into()),
        }

        let data = self.0.receive_data(content.manifest.layout.piece_length(piece), || {}).await?;
        blocking(move || {
            if content.matches_piece(piece, &data) {
                Ok(root.write_piece(&content.manifest.layout, piece, &data)?)
            } else {
                Err(unexpected_message().into())
            }
        })
        .await
    }
}
