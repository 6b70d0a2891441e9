//! How a consumer enters and leaves a group.

use althing_engine_api::Error;

use super::group::{Change, Conflicts, Group};
use crate::etcd::store::{delete, exists, mod_revision_is};

/// A consumer's place in a group. Each of its claims is conditional on it, so taking the seat again
/// keeps an unanswered claim from taking effect later.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seat {
    pub(super) lease: i64,
    /// That of its key in `consumer/`.
    pub(super) revision: i64,
}

impl Group {
    /// Returns `None` if the group is missing.
    pub(super) async fn join(&self, lease: i64) -> Result<Option<Seat>, Error> {
        let keys = &self.keys;
        let mut conflicts = Conflicts::default();
        while self.state(Vec::new()).await?.is_some() {
            let mut change = Change::default();
            change.require(exists(&keys.at("completions")));
            change.put_leased(&keys.consumer(lease), b"", lease);
            change.put(&keys.holder(lease), b"");
            if let Some(result) = self.commit(change, &mut conflicts).await? {
                return Ok(Some(Seat { lease, revision: result.revision }));
            }
        }
        Ok(None)
    }

    /// Frees the seat of a consumer that holds nothing, so that no other looks for its messages.
    pub(super) async fn leave(&self, seat: Seat) -> Result<(), Error> {
        let consumer = self.keys.consumer(seat.lease);
        let mut change = Change::default();
        change.require(mod_revision_is(&consumer, seat.revision));
        change.push(delete(&consumer));
        change.push(delete(&self.keys.holder(seat.lease)));
        self.commit(change, &mut Conflicts::default()).await.map(drop)
    }
}
