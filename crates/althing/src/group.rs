use std::sync::Arc;

use crate::client::Client;
use crate::engine::{Access, Kind, Member, Resource};
use crate::{Acquire, Error, Watch};

/// All who are there, each with what they say of themselves; made by
/// [`Althing::group`](crate::Althing::group).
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
    client: Arc<Client>,
    line: Result<Resource, Error>,
}

impl Group {
    pub(crate) fn new(client: &Arc<Client>, name: &str) -> Self {
        Self { client: client.clone(), line: client.line(Kind::Group, name) }
    }

    /// Joins. The guard is the membership: to release it is to leave, and
    /// [`Guard::set_payload`](crate::Guard::set_payload) changes what is said.
    pub fn join(&self, payload: impl AsRef<[u8]>) -> Acquire {
        let wish = Acquire::new(&self.client, &self.line, Access::Open);
        wish.payload(payload.as_ref())
    }

    /// Who is there, in the order in which they came.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let line = self.line.clone()?;
        self.client.engine().places(&line).await
    }

    /// Looks on.
    ///
    /// # Errors
    /// The name cannot be, or the engine has no groups.
    pub fn watch(&self) -> Result<Watch, Error> {
        Ok(Watch::new(&self.client, self.line.clone()?))
    }
}
