//! Watches the members of a resource.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::engine::{Member, Resource};
use althing_macros::compile_once;
use futures_util::stream::{self, BoxStream};

use super::LockContext;

/// Follows the members of a group; created by [`Group::watch`](crate::Group::watch).
#[derive(Debug)]
pub struct Watch {
    context: Arc<LockContext>,
    resource: Resource,
    known: Option<Vec<Member>>,
}

impl Watch {
    pub(crate) fn new(context: &Arc<LockContext>, resource: Resource) -> Self {
        Self { context: context.clone(), resource, known: None }
    }

    /// Waits until the members or their payloads change. The first call only reads the current
    /// state. [`Watch::members`] returns the result.
    ///
    /// States between two calls are skipped. This method is cancel safe.
    ///
    /// # Errors
    /// The engine fails the request. The next call resumes from the same state.
    #[compile_once]
    pub async fn changed(&mut self) -> Result<(), Error> {
        let engine = self.context.engine();
        loop {
            if let Some(known) = &self.known {
                engine.changed(&self.resource, known).await?;
            }

            let members = engine.members(&self.resource).await?;
            if !self.known.as_ref().is_some_and(|known| Member::are_as_known(&members, known)) {
                self.known = Some(members);
                return Ok(());
            }
        }
    }

    /// Returns the members as of the last [`Watch::changed`], in the order they joined. Empty
    /// before the first call.
    pub fn members(&self) -> &[Member] {
        self.known.as_deref().unwrap_or_default()
    }

    /// Converts this into a stream of member lists, starting with the current one.
    ///
    /// The stream never ends. It yields errors as items and continues after them, so stop or back
    /// off on an error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Vec<Member>, Error>> {
        Box::pin(stream::unfold(self, async |mut this| {
            let item = this.changed().await.map(|()| this.members().to_vec());
            Some((item, this))
        }))
    }
}
