//! The submitter's end of a stream that brings the sent files to one worker.

use std::io;

use althing_share::share::Peer;
use althing_share::share::stream::{self, Sender};
use tokio::io::{AsyncRead, AsyncWrite};

use super::base::BaseFile;

/// All paths of `--send`, and on a link those of `--basefile`.
#[derive(Clone, Default)]
pub struct Senders(Vec<Sender>);

impl Senders {
    /// The `sources` must have read their files.
    pub fn new(sources: &[Peer]) -> Self {
        Self(sources.iter().filter_map(Peer::sender).collect())
    }

    pub(crate) fn with_base_files(&self, bases: &[BaseFile]) -> Self {
        Self(self.0.iter().chain(bases.iter().map(|base| &base.sender)).cloned().collect())
    }

    /// Returns when the worker closes the stream.
    pub async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> io::Result<()> {
        stream::serve(&self.0, stream).await
    }
}
