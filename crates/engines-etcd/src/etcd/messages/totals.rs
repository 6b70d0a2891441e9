//! The status of a group, the count of its done messages, and the causes of its purges.
//!
//! A consumer adds to the count without reading it. It writes one key in `tally/` for each bit of
//! its number, and the cluster counts the versions of each key.

use althing_engine_api::Error;
use althing_engine_api::queue::{Control, Status, Totals};
use althing_engine_api::support::turns;
use althing_etcd_api::etcdserverpb::RangeResponse;
use althing_etcd_api::mvccpb::KeyValue;

use super::group::{Change, Group};
use super::head::Head;
use super::layout::{Keys, numbers};
use super::pacing::Brakes;
use crate::etcd::store::{get_key, get_prefix, none_written_since};

const PURGES: &str = "purges";

impl Group {
    pub(super) async fn status(&self) -> Result<Option<Status>, Error> {
        let keys = &self.keys;
        let reads =
            vec![Brakes::read(keys), get_key(&keys.at("policy")), get_key(&keys.at(PURGES))];
        let Some((head, tail, found)) = self.state(reads).await? else { return Ok(None) };

        let brakes = Brakes::decode(keys, &found[0]);
        let policy = found[1].kvs.first().map(|pair| String::from_utf8_lossy(&pair.value));
        let mut totals = decode_purges(&found[2])?;
        (totals.sent, totals.done) = (tail.sent, head.all_done());

        let mut status = Status::new(Control::new(brakes.is_paused, &policy.unwrap_or_default()));
        status.paused_for = brakes.turns.paused_for(turns::now());
        status.totals = Some(totals);
        Ok(Some(status))
    }

    /// Adds to the counts of the purges. `change` must depend on a head that was read before.
    pub(super) async fn count_purges(
        &self,
        change: &mut Change,
        add: impl FnOnce(&mut Totals),
    ) -> Result<(), Error> {
        let key = self.keys.at(PURGES);
        let mut totals = decode_purges(&self.store.range(get_key(&key)).await?)?;
        add(&mut totals);

        let Totals { expired, replaced, discarded, .. } = totals;
        change.put(&key, format!("{expired:x}.{replaced:x}.{discarded:x}").as_bytes());
        Ok(())
    }
}

impl Change {
    pub(super) fn tally(&mut self, keys: &Keys, done: u64, has_death: bool) {
        let bits = (0..u64::BITS).map(|bit| 1 << bit).filter(|weight| done & weight != 0);
        // The weight zero only tells `require_totals` of the change.
        for weight in bits.chain(has_death.then_some(0)) {
            self.put(&keys.at(&format!("tally/{weight:x}")), b"");
        }
    }

    /// Fails the change if a message has finished since `head` was read.
    pub(super) fn require_totals(&mut self, keys: &Keys, head: &Head) {
        self.require(none_written_since(get_prefix(&keys.at("tally/")), head.read_at));
    }
}

/// Returns the sum of the keys in `tally/`.
pub(super) fn tallied(pairs: &[KeyValue]) -> Result<u64, Error> {
    let product = |pair: &KeyValue| {
        let [weight] = numbers(pair.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default())?;
        Ok(weight * pair.version.unsigned_abs())
    };
    pairs.iter().map(product).sum()
}

fn decode_purges(response: &RangeResponse) -> Result<Totals, Error> {
    let Some(pair) = response.kvs.first() else { return Ok(Totals::default()) };
    let [expired, replaced, discarded] = numbers(&pair.value)?;
    Ok([0, 0, expired, replaced, discarded].into())
}
