//! Parks the sagas whose service has no room, so that they wait without writes.
//!
//! The turn of a parked saga is a message with a key, its lane. A queue offers only the oldest
//! message of a key. So a few sagas of each endpoint look for room, and each that finds it lets the
//! next one look.

use std::hash::{Hash as _, Hasher as _};
use std::ops::Range;
use std::time::Duration;

use althing_engine_api::Error;

use super::Operation;
use super::address::Address;
use super::coordinator::CoordinatorState;
use super::gate::{Endpoint, Gate, Patience};
use super::machines::Call;
use super::record::Record;

const LANES_PER_ENDPOINT: u32 = 8;
/// The pause of the first saga of a lane.
const LOOK_PAUSE: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(3);

impl Record {
    /// Gives it a new turn, which waits behind the others of its endpoint.
    pub(super) fn park(&mut self) {
        let mut hasher = fnv::FnvHasher::default();
        self.first_due_endpoint().map(|(endpoint, _)| endpoint).hash(&mut hasher);
        let lane = rand::random_range(0..LANES_PER_ENDPOINT);

        self.renew_turn();
        self.lane = Some(format!("{:016x}.{lane}", hasher.finish()));
    }

    pub(super) fn patience(&self, (operation, number): Call) -> Patience {
        let is_limited = operation == Operation::Do && self.branches()[number].attempts.is_some();
        if is_limited { Patience::Limited } else { Patience::Endless }
    }

    fn first_due_endpoint(&self) -> Option<(Endpoint, Patience)> {
        let call = *self.due_calls().first()?;
        let Ok(Address::Http(url)) = Address::parse(self.address(call)?) else { return None };
        Some((Endpoint::of(&url), self.patience(call)))
    }
}

/// Handles the first message of a lane. Returns the time until it looks again, if it stays parked.
///
/// It makes no call itself, because that would hold up its lane.
pub(super) async fn look_for_room(
    shared: &CoordinatorState,
    gate: &Gate,
    id: &str,
    turn: Option<&str>,
) -> Result<Option<Duration>, Error> {
    let found = shared.store.load_existing(id).await?;
    let Some(mut stored) = found.filter(|stored| stored.record.turn.as_deref() == turn) else {
        return Ok(None);
    };

    if let Some((endpoint, patience)) = stored.record.first_due_endpoint()
        && !stored.record.has_expired()
        && !gate.has_room(&endpoint, patience).await
    {
        return Ok(Some(rand::random_range(LOOK_PAUSE)));
    }

    stored.record.renew_turn();
    let Some(revision) = shared.store.save(id, &stored).await? else {
        return Ok(Some(Duration::ZERO));
    };
    stored.set_revision(revision);
    shared.start_turn(id, stored).await;
    Ok(None)
}
