//! Asks a node without becoming a member.

use std::net::SocketAddr;
use std::time::Duration;

use althing_core::codec::{DecodeError, Reader};
use althing_macros::compile_once;
use futures_util::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};

use super::link::{Link, REQUEST_TIMEOUT, Request, decode_all, with_timeout};
use super::{Event, Keys, Member, Status, Tags, address, input_error, update_and_diff_members};
use crate::{Error, ErrorKind};

/// A node in another process.
#[derive(Clone, Debug)]
pub struct Remote {
    address: String,
    keys: Keys,
    timeout: Duration,
}

impl Remote {
    /// Names the node at `HOST:PORT`. Of a name's addresses, the first that answers counts.
    pub fn new(address: impl Into<String>) -> Self {
        Self { address: address.into(), keys: Keys::well_known(), timeout: REQUEST_TIMEOUT }
    }

    /// Sets the keys, of which the node must have the first.
    #[must_use]
    pub fn keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// Sets how long to wait for an address. The default is 5 seconds.
    #[must_use]
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns its [living members](super::Gossip::members).
    ///
    /// # Errors
    /// The node does not answer, or has other keys.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let members = self.all_members().await?.into_iter();
        Ok(members.filter(|member| member.status == Status::Alive).collect())
    }

    /// Returns [all of its members](super::Gossip::all_members).
    ///
    /// # Errors
    /// The node does not answer, or has other keys.
    #[compile_once]
    pub async fn all_members(&self) -> Result<Vec<Member>, Error> {
        Ok(self.request_members(&Request::Members).await?.2)
    }

    /// Returns its [events](super::Gossip::watch). They end with an error when the node is gone.
    ///
    /// # Errors
    /// The node does not answer, or has other keys.
    #[compile_once]
    pub async fn watch(&self) -> Result<BoxStream<'static, Result<Event, Error>>, Error> {
        let (link, peer, first) = self.request_members(&Request::Watch).await?;
        let silence = self.timeout + 2 * REQUEST_TIMEOUT;
        let later = stream::try_unfold(link, move |mut link| async move {
            Ok(Some((with_timeout(silence, peer, link.receive(decode_members)).await?, link)))
        });

        let mut before = Vec::new();
        let events = move |list| stream::iter(update_and_diff_members(&mut before, list)).map(Ok);
        Ok(stream::iter([Ok::<_, Error>(first)]).chain(later).map_ok(events).try_flatten().boxed())
    }

    /// [Changes the tags](super::Gossip::change_tags) of that node, and returns its member.
    ///
    /// # Errors
    /// The name has several addresses, a tag is invalid, or the node has other keys or does not
    /// answer. Only with [`ErrorKind::Unknown`] can the tags have changed.
    pub async fn change_tags<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<Member, Error> {
        let changes = Vec::from_iter(changes);
        Tags::default().changed(changes.iter().copied()).map_err(input_error)?;
        let owned = changes.iter().map(|(key, value)| ((*key).into(), value.map(Into::into)));
        let request = Request::ChangeTags(owned.collect());

        let peers = address::resolve(&self.address).await?;
        if peers.iter().any(|peer| peer.is_ipv4() == peers[0].is_ipv4() && *peer != peers[0]) {
            let message = format!("{} has several addresses, and tags belong to one", self.address);
            return Err(Error::new(ErrorKind::Input, message).with_hint("pass that node's address"));
        }

        let (mut link, peer) = self
            .first_success(peers, |peer| {
                Link::connect_and_request(peer, self.keys.clone(), &request)
            })
            .await?;
        let decode = |reader: &mut Reader<'_>| {
            if reader.bool()? {
                Member::decode(reader).map(Ok)
            } else {
                reader.string(reader.remaining()).map(Err)
            }
        };

        match with_timeout(self.timeout, peer, link.receive(decode)).await {
            Ok(answer) => answer.map_err(|reason| Error::new(ErrorKind::Input, reason)),
            Err(error) if error.kind() == ErrorKind::Denied => Err(error),
            Err(error) => Err(error.with_kind(ErrorKind::Unknown)),
        }
    }

    async fn request_members(
        &self,
        request: &Request,
    ) -> Result<(Link, SocketAddr, Vec<Member>), Error> {
        let ask = |peer| async move {
            let mut link = Link::connect_and_request(peer, self.keys.clone(), request).await?;
            Ok((link.receive(decode_members).await?, link))
        };
        let ((members, link), peer) =
            self.first_success(address::resolve(&self.address).await?, ask).await?;
        Ok((link, peer, members))
    }

    /// Returns the first success, or else the first error.
    async fn first_success<T, F: Future<Output = Result<T, Error>>>(
        &self,
        peers: Vec<SocketAddr>,
        call: impl Fn(SocketAddr) -> F,
    ) -> Result<(T, SocketAddr), Error> {
        let mut first_error = None;
        for peer in peers {
            match with_timeout(self.timeout, peer, call(peer)).await {
                Ok(value) => return Ok((value, peer)),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.expect("a lookup gives an address"))
    }
}

fn decode_members(reader: &mut Reader<'_>) -> Result<Vec<Member>, DecodeError> {
    decode_all(reader, Member::decode)
}
