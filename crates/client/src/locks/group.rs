//! Group membership.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::engine::{Access, Kind, Member, Resource};
use althing_macros::compile_once;

use super::LockContext;
use crate::{Acquire, Watch};

/// A group of live members, each with a payload; created by
/// `Althing::group`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), althing::Error> {
/// let althing = althing::Althing::connect("mem:").await?;
/// let workers = althing.group("workers");
/// let membership = workers.join("10.0.0.7:80").await?;
/// let members = workers.members().await?;
/// assert_eq!(members[0].payload, b"10.0.0.7:80");
/// membership.release().await // Leaves.
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Group {
    context: Arc<LockContext>,
    resource: Result<Resource, Error>,
}

impl Group {
    pub(crate) fn new(context: &Arc<LockContext>, name: &str) -> Self {
        Self { context: context.clone(), resource: context.validate_resource(Kind::Group, name) }
    }

    /// Returns a request to join the group.
    ///
    /// Releasing the guard leaves the group. [`Guard::set_payload`](crate::Guard::set_payload)
    /// updates the published payload.
    pub fn join(&self, payload: impl AsRef<[u8]>) -> Acquire {
        let request = Acquire::new(&self.context, &self.resource, Access::Open);
        request.payload(payload.as_ref())
    }

    /// Returns the current members, in the order they joined.
    ///
    /// # Errors
    /// The name is invalid, or the engine fails the request.
    #[compile_once]
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let resource = self.resource.clone()?;
        self.context.members(&resource).await
    }

    /// Returns a watch on the members, without joining.
    ///
    /// # Errors
    /// The name is invalid, or the engine does not support groups.
    pub fn watch(&self) -> Result<Watch, Error> {
        Ok(Watch::new(&self.context, self.resource.clone()?))
    }
}
