//! Leader election.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::engine::{Access, Kind, Member, Resource};
use althing_macros::compile_once;
use futures_util::stream::{self, BoxStream};

use super::LockContext;
use crate::{Acquire, Watch};

/// A leader election in which the leader publishes a payload; created by
/// `Althing::election`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), althing::Error> {
/// let althing = althing::Althing::connect("mem:").await?;
/// let election = althing.election("scheduler");
/// let leadership = election.campaign("10.0.0.7:80").await?;
/// let leader = election.leader().await?.expect("this client leads");
/// assert_eq!((leader.token, &*leader.payload), (leadership.token(), &b"10.0.0.7:80"[..]));
/// leadership.set_payload("10.0.0.7:81").await?;
/// leadership.release().await // Resigns.
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
}

impl Election {
    pub(crate) fn new(context: &Arc<LockContext>, name: &str) -> Self {
        Self { context: context.clone(), resource: context.validate_resource(Kind::Election, name) }
    }

    /// Returns a request that completes when this candidate becomes the leader.
    ///
    /// Releasing the guard resigns. [`Guard::set_payload`](crate::Guard::set_payload) updates the
    /// published payload.
    pub fn campaign(&self, payload: impl AsRef<[u8]>) -> Acquire {
        let request = Acquire::new(&self.context, &self.resource, Access::Exclusive);
        request.payload(payload.as_ref())
    }

    /// Returns the current leader and its payload, or `None` if there is no leader.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    #[compile_once]
    pub async fn leader(&self) -> Result<Option<Member>, Error> {
        let resource = self.resource.clone()?;
        Ok(self.context.members(&resource).await?.into_iter().next())
    }

    /// Returns an observer of leader changes, without campaigning.
    ///
    /// # Errors
    /// The name is invalid, or the engine does not support elections.
    pub fn observe(&self) -> Result<Observer, Error> {
        let resource = self.resource.clone()?;
        Ok(Observer { watch: Watch::new(&self.context, resource), reported: None })
    }
}

/// Follows the leader of an election; created by [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    watch: Watch,
    reported: Option<Option<Member>>,
}

impl Observer {
    /// Waits until the leader changes, resigns or updates its payload. The first call only reads
    /// the current state. [`Observer::leader`] returns the result.
    ///
    /// States between two calls are skipped. This method is cancel safe.
    ///
    /// # Errors
    /// The engine fails the request. The next call resumes from the same state.
    #[compile_once]
    pub async fn changed(&mut self) -> Result<(), Error> {
        loop {
            self.watch.changed().await?;

            let leader = self.watch.members().first();
            let current = leader.map_or(&[][..], std::slice::from_ref);
            if !self
                .reported
                .as_ref()
                .is_some_and(|reported| Member::are_as_known(current, reported.as_slice()))
            {
                self.reported = Some(leader.cloned());
                return Ok(());
            }
        }
    }

    /// Returns the leader as of the last [`Observer::changed`]. Returns `None` if there was no
    /// leader, and before the first call.
    pub fn leader(&self) -> Option<&Member> {
        self.reported.as_ref()?.as_ref()
    }

    /// Converts this into a stream of leaders, starting with the current one. An item `Ok(None)`
    /// means that there is no leader.
    ///
    /// The stream never ends. It yields errors as items and continues after them, so stop or back
    /// off on an error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Option<Member>, Error>> {
        Box::pin(stream::unfold(self, async |mut this| {
            let item = this.changed().await.map(|()| this.leader().cloned());
            Some((item, this))
        }))
    }
}
