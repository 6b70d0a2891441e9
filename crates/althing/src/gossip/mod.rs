//! Gossip: who is alive and which tags they have, without an engine or any other server.
//!
//! Each node has its own view, and all views agree once messages arrive. For a decision that must
//! be the same everywhere, use a [lock](crate::Lock) or a [group](crate::Group).
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), althing::Error> {
//! use althing::Gossip;
//!
//! let a = Gossip::builder("a", "127.0.0.1:0").tag("role", "cache").join().await?;
//! let b = Gossip::builder("b", "127.0.0.1:0").seed(a.address().to_string()).join().await?;
//! assert_eq!(b.members()[0].tags.get("role"), Some("cache"));
//! assert!(b.ring().owner("user:7").is_some());
//! b.leave().await;
//! # Ok(())
//! # }
//! ```

mod address;
mod builder;
mod driver;
mod keys;
mod link;
mod remote;
mod serve;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use althing_engine_api::sync::Mutex;
#[doc(inline)]
pub use althing_gossip::{Change, Event, Member, Name, Status, Tags};
use althing_gossip::{Invalid, Node};
#[doc(no_inline)]
pub use althing_ring::Ring;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use tokio::task::JoinHandle;

pub use self::builder::Builder;
use self::driver::Driver;
pub use self::keys::Keys;
pub use self::remote::Remote;
use crate::{Error, ErrorKind};

/// A node that runs in the background. Dropping it stops it, which the others take for a failure.
#[must_use = "dropping a node stops it"]
pub struct Gossip {
    driver: Arc<Driver>,
    task: JoinHandle<()>,
    /// The ring, with the revision of its members.
    ring: Mutex<Option<(u64, Arc<Ring<String>>)>>,
}

impl Gossip {
    /// Describes a node with a unique `name`, which listens on TCP and UDP at `HOST:PORT`.
    pub fn builder(name: impl Into<String>, listen: impl Into<String>) -> Builder {
        Builder::new(name.into(), listen.into())
    }

    /// Returns the address at which others reach this node.
    pub fn address(&self) -> SocketAddr {
        self.driver.address
    }

    /// Returns the living members with this one, in the order of their names. There are none after
    /// this node has [failed](Self::failed).
    pub fn members(&self) -> Vec<Member> {
        let mut members = self.all_members();
        members.retain(|member| member.status == Status::Alive);
        members
    }

    /// Like [`Self::members`], with those that it has seen fail or leave in the last day.
    pub fn all_members(&self) -> Vec<Member> {
        self.driver.members()
    }

    /// Returns a hash ring of the living members' names. Nodes with the same members have the same
    /// ring. It is built only when they have changed, so call this for each key.
    pub fn ring(&self) -> Arc<Ring<String>> {
        let mut cached = self.ring.lock();
        let revision = *self.driver.revision.borrow();
        cached.take_if(|(built_at, _)| *built_at != revision);

        let build = || {
            let names = self.members().into_iter().map(|member| member.name.to_string());
            (revision, Arc::new(Ring::new(names).expect("the names are few and distinct")))
        };
        cached.get_or_insert_with(build).1.clone()
    }

    /// Returns an event for each living member, and then one for each change, until this node
    /// stops. A reader that falls behind gets the sum of the changes, and so is never wrong.
    pub fn watch(&self) -> BoxStream<'static, Event> {
        let mut before = Vec::new();
        self.driver
            .watch_members()
            .flat_map(move |list| stream::iter(update_and_diff_members(&mut before, list)))
            .boxed()
    }

    /// Sets each tag of this node to its value, or removes it for `None`. Others see all of these
    /// changes or none.
    ///
    /// # Errors
    /// A key is empty or has a space, `,` or `=`, there is a control character, or the tags
    /// exceed 512 bytes.
    pub fn change_tags<'a>(
        &self,
        changes: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<(), Error> {
        self.driver.change_tags(&Vec::from_iter(changes)).map(drop).map_err(input_error)
    }

    /// Replaces the keys of this node, as a step of a rotation.
    pub fn set_keys(&self, keys: Keys) {
        *self.driver.keys.lock() = keys;
    }

    /// Waits until the node has stopped by itself, because another one has its name.
    pub async fn failed(&self) -> Error {
        self.driver.wait_for_failure().await
    }

    /// Tells the others that this node stops, within about one probe interval.
    pub async fn leave(mut self) {
        self.driver.step_node(Node::leave);
        let _ = (&mut self.task).await;
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl fmt::Debug for Gossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gossip").field("address", &self.address()).finish_non_exhaustive()
    }
}

/// Returns the events that lead from `before` to `list`, and stores `list` in `before`.
fn update_and_diff_members(before: &mut Vec<Member>, list: Vec<Member>) -> Vec<Event> {
    althing_gossip::events(&std::mem::replace(before, list), before)
}

fn input_error(error: Invalid) -> Error {
    Error::new(ErrorKind::Input, error.to_string())
}
