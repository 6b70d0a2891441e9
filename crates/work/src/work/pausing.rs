//! A pause with an end, which only workers from 0.3.0 on are sure to obey.

use std::time::Duration;

use althing_engine_api::{Error, ErrorKind};
use althing_macros::compile_once;

use super::roster;
use crate::queue::Queue;

impl Queue {
    /// Like [`Queue::pause`], and ends by itself after `time`. An earlier such pause that lasts
    /// longer stays.
    ///
    /// # Errors
    /// The time is zero, or over 366 days. A listed worker of the group is older than 0.3.0; the
    /// others then obey the pause. See also [`Queue::pause`].
    #[compile_once]
    pub async fn pause_for(&self, time: Duration) -> Result<(), Error> {
        let group = self.store_pause_for(time).await?;

        let workers = match roster::list(&self.client).await {
            Err(error) if error.kind() == ErrorKind::Denied => Vec::new(),
            workers => workers?,
        };
        let older = workers.iter().find(|worker| worker.version.is_none() && worker.serves(group));
        let Some(name) = older.map(roster::Entry::name) else { return Ok(()) };

        let message = format!("the worker {name} is older than 0.3.0, and can ignore this pause");
        Err(Error::new(ErrorKind::Unsupported, message)
            .with_hint("pause the queue without a time, and resume it later"))
    }
}
