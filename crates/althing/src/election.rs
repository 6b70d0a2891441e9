use std::sync::Arc;

use crate::client::Client;
use crate::engine::{Access, Kind, Member, Resource};
use crate::{Acquire, Error, Watch};

/// One leader among many, who says something that all can read; made by
/// [`Althing::election`](crate::Althing::election).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), althing::Error> {
/// let althing = althing::Althing::connect("mem:").await?;
/// let election = althing.election("scheduler");
/// let leadership = election.campaign("10.0.0.7:80").await?;
/// let leader = election.leader().await?.expect("we are");
/// assert_eq!((leader.token, &*leader.payload), (leadership.token(), &b"10.0.0.7:80"[..]));
/// leadership.proclaim("10.0.0.7:81").await?;
/// leadership.release().await // Resigns.
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    client: Arc<Client>,
    line: Result<Resource, Error>,
}

impl Election {
    pub(crate) fn new(client: &Arc<Client>, name: &str) -> Self {
        Self { client: client.clone(), line: client.line(Kind::Election, name) }
    }

    /// Stands for election, and leads once it has won. The guard is the leadership: to release it
    /// is to resign, and [`Guard::proclaim`](crate::Guard::proclaim) changes what the leader says.
    pub fn campaign(&self, payload: impl AsRef<[u8]>) -> Acquire {
        let wish = Acquire::new(&self.client, &self.line, Access::Exclusive);
        wish.payload(payload.as_ref())
    }

    /// Who leads, and what they say; `None` where nobody does.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn leader(&self) -> Result<Option<Member>, Error> {
        let line = self.line.clone()?;
        Ok(self.client.engine().places(&line).await?.into_iter().next())
    }

    /// Looks on.
    ///
    /// # Errors
    /// The name cannot be, or the engine has no elections.
    pub fn observe(&self) -> Result<Observer, Error> {
        let line = self.line.clone()?;
        Ok(Observer { watch: Watch::new(&self.client, line), told: None })
    }
}

/// Looks on at an election; made by [`Election::observe`].
#[derive(Debug)]
pub struct Observer {
    watch: Watch,
    told: Option<Option<Member>>,
}

impl Observer {
    /// Who leads: at first as it is, then each time that there is another leader, or none, or the
    /// same one says something else.
    ///
    /// # Errors
    /// The engine did not answer. Asking again goes on where this was.
    pub async fn next(&mut self) -> Result<Option<&Member>, Error> {
        loop {
            let leader = self.watch.next().await?.first();
            let told = self.told.as_ref().map(Option::as_slice);
            if !told.is_some_and(|told| {
                Member::are_as_known(leader.map_or(&[], std::slice::from_ref), told)
            }) {
                self.told = Some(leader.cloned());
                break;
            }
        }
        Ok(self.told.as_ref().and_then(Option::as_ref))
    }
}
