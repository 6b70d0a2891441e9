//! The totals of a group, and the claims of consumers of 0.2.0.
//!
//! Those consumers leave a claimed message in `waiting/`, and list it in the head. Many claims
//! become a *journal*, whose lines each set or remove one. The head then has the newest lines and
//! the number of segments, which have the others.
//!
//! Once [a consumer of this version](super::joining) works on the group, its totals end with a
//! word. Older clients fail on that, so they never miscount the messages in `held/`.

use std::collections::BTreeMap;

use althing_engine_api::Error;
use althing_etcd_api::mvccpb::KeyValue;

use super::claims::Claim;
use super::layout::{Slot, modified_error, numbers};

const ADOPTED: &str = ".held";

/// A change by an operator is conditional on its revision, and so is one by an older consumer.
#[derive(Clone, Debug, Default)]
pub(super) struct Head {
    /// It lacks [`Self::tallied`].
    pub(super) done: u64,
    /// The done messages that have only raised [a tally](super::totals).
    pub(super) tallied: u64,
    pub(super) purged: u64,
    /// The claims of older consumers, by position.
    pub(super) listed: BTreeMap<u64, Listed>,
    /// Whether older consumers are shut out.
    pub(super) is_adopted: bool,
    pub(super) has_segments: bool,
    /// That of its last write.
    pub(super) revision: i64,
    /// That of the whole store when it was read.
    pub(super) read_at: i64,
}

/// A claim of an older consumer. Its owner is zero after a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Listed {
    pub(super) claim: Claim,
    /// Those in its slot are from before its first claim.
    pub(super) attempts: u32,
}

impl Head {
    /// Takes a head and its segments, as they were at one revision.
    pub(super) fn decode(head: &KeyValue, segments: &[KeyValue]) -> Result<Self, Error> {
        let value = text(head)?;
        let (totals, newest) = value.split_at(value.find('\n').unwrap_or(value.len()));
        let is_adopted = totals.ends_with(ADOPTED);
        let totals = totals.trim_end_matches(ADOPTED).as_bytes();
        let [done, purged, segment_count] = match segments {
            [] => numbers(totals).map(|[done, purged]| [done, purged, 0])?,
            _ => numbers(totals)?,
        };
        if segment_count != segments.len() as u64 {
            return Err(modified_error());
        }

        let mut listed = BTreeMap::new();
        for lines in segments.iter().map(text).chain([Ok(newest)]) {
            for line in lines?.split('\n').skip(1) {
                apply(line, &mut listed)?;
            }
        }

        let has_segments = !segments.is_empty();
        let revision = head.mod_revision;
        Ok(Self { done, purged, listed, is_adopted, has_segments, revision, ..Self::default() })
    }

    /// Returns the value of a head without segments, which every release reads.
    pub(super) fn encode(&self) -> String {
        let form = if self.is_adopted { ADOPTED } else { "" };
        let lines: String = self.listed.values().map(Listed::line).collect();
        format!("{:x}.{:x}{form}{lines}", self.done, self.purged)
    }

    pub(super) const fn all_done(&self) -> u64 {
        self.done + self.tallied
    }
}

impl Listed {
    fn line(&self) -> String {
        let Self { claim: Claim { slot, owner, token }, attempts } = self;
        format!("\n{} {attempts:x}.{owner:x}.{token:x}", slot.encode())
    }
}

/// A line is a claim, or the position of one that has ended.
fn apply(line: &str, listed: &mut BTreeMap<u64, Listed>) -> Result<(), Error> {
    let Some((slot, rest)) = line.split_once(' ') else {
        let [position] = numbers(line.as_bytes())?;
        return listed.remove(&position).map(drop).ok_or_else(modified_error);
    };

    let slot = Slot::decode(slot.as_bytes())?;
    let [attempts, owner, token] = numbers(rest.as_bytes())?;
    let claim = Claim { slot, owner: owner.cast_signed(), token };
    listed.insert(slot.position, Listed { claim, attempts: attempts as u32 });
    Ok(())
}

fn text(pair: &KeyValue) -> Result<&str, Error> {
    str::from_utf8(&pair.value).map_err(|_| modified_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(value: &str) -> KeyValue {
        KeyValue { value: value.to_owned().into(), ..KeyValue::default() }
    }

    fn lines(positions: impl Iterator<Item = u64>) -> String {
        let line = |position| format!("\n000000000000.{position:012x}.64.0.1 2.7f.1c");
        positions.map(line).collect()
    }

    #[test]
    fn a_released_list_stays_as_it_is() {
        let released = format!("a.3{}", lines(1..30));
        let head = Head::decode(&pair(&released), &[]).expect("it is valid");
        assert_eq!((head.done, head.purged, head.listed.len()), (10, 3, 29));
        assert_eq!(head.encode(), released);
    }

    #[test]
    fn a_released_journal_becomes_a_list_unless_a_segment_is_missing() {
        let segments = [pair(&lines(1..10)), pair(&format!("\n1{}", lines(10..20)))];
        let newest = pair("a.3.2\n2");
        let head = Head::decode(&newest, &segments).expect("it is valid");
        assert_eq!(head.encode(), format!("a.3{}", lines(3..20)));
        assert!(Head::decode(&newest, &segments[..1]).is_err());
    }
}
