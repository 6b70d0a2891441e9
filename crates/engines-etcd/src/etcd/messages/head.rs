//! The totals and claims of a group's consumers, and how they are stored.
//!
//! The cluster keeps every version of a key until a compaction, so a write must not repeat all
//! claims. Only a few are listed in the head itself. More become a *journal*, whose lines each set
//! or remove one claim. The head has the newest lines, and numbered segments have the others. When
//! most lines are obsolete, one segment with all claims replaces them.
//!
//! The head of a journal has the count of segments as a third number. Clients that know only the
//! list fail on that number, so they never take a claimed message for a free one.

use std::collections::BTreeMap;

use althing_engine_api::Error;
use althing_etcd_api::mvccpb::KeyValue;

use super::layout::{Slot, modified_error, numbers};

/// The value of the key of a consumer that reads a journal. Older consumers leave it empty.
pub(super) const READS_JOURNAL: &[u8] = b"journal";
/// The number of lines that a head can have before they move to a segment.
const HEAD_LINES_MAX: usize = 8;
/// A journal is replaced above this number of lines for each claim.
const LINES_PER_CLAIM_MAX: usize = 3;

/// The totals and claims of consumers. Every claim and outcome is conditional on its revision.
#[derive(Clone, Debug, Default)]
pub(super) struct Head {
    pub(super) done: u64,
    pub(super) purged: u64,
    /// The leased and the released messages, by position.
    pub(super) claims: BTreeMap<u64, Claim>,
    /// The revision at which it was read.
    pub(super) revision: i64,
    /// Whether all live consumers are known to read a journal.
    pub(super) may_start_journal: bool,
    journal: Option<Journal>,
}

/// A message that a consumer has claimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) slot: Slot,
    pub(super) attempts: u32,
    /// The consumer's lease, or zero after a release.
    pub(super) owner: i64,
    pub(super) token: u64,
}

/// The writes that store a head.
#[derive(Debug)]
pub(super) struct Writes {
    pub(super) head: String,
    /// The number and the value of a new segment.
    pub(super) segment: Option<(usize, String)>,
    /// The number from which on all segments are deleted.
    pub(super) obsolete_from: Option<usize>,
}

/// What is stored of a journal.
#[derive(Clone, Debug)]
struct Journal {
    claims: BTreeMap<u64, Claim>,
    segment_count: usize,
    /// The lines in the segments and in the head.
    line_count: usize,
    /// The lines in the head. Each starts with a line feed.
    newest: String,
}

impl Head {
    /// Takes a head and its segments, as they were at one revision.
    pub(super) fn decode(head: &KeyValue, segments: &[KeyValue]) -> Result<Self, Error> {
        let value = text(head)?;
        let (totals, newest) = value.split_at(value.find('\n').unwrap_or(value.len()));
        let [done, purged, segment_count] = match segments {
            [] => numbers(totals.as_bytes()).map(|[done, purged]| [done, purged, 0])?,
            _ => numbers(totals.as_bytes())?,
        };
        if segment_count != segments.len() as u64 {
            return Err(modified_error());
        }
        let mut claims = BTreeMap::new();
        let mut line_count = 0;
        for lines in segments.iter().map(text).chain([Ok(newest)]) {
            for line in lines?.split('\n').skip(1) {
                apply(line, &mut claims)?;
                line_count += 1;
            }
        }
        let journal = (!segments.is_empty()).then(|| Journal {
            claims: claims.clone(),
            segment_count: segments.len(),
            line_count,
            newest: newest.to_owned(),
        });
        let revision = head.mod_revision;
        Ok(Self { done, purged, claims, revision, may_start_journal: false, journal })
    }

    /// Returns the writes of all changes since the last call. After a failed write, the caller
    /// must read the head again.
    pub(super) fn take_writes(&mut self) -> Writes {
        let totals = format!("{:x}.{:x}", self.done, self.purged);
        let list = || self.claims.values().map(Claim::line).collect::<String>();
        let stored = self.journal.take();
        // Consumers that have stopped leave a list, so that older ones can follow them.
        let is_busy =
            self.claims.len() > HEAD_LINES_MAX && self.claims.values().any(|it| it.owner != 0);
        if !is_busy || stored.is_none() && !self.may_start_journal {
            let obsolete_from = stored.map(|_| 0);
            return Writes { head: totals + &list(), segment: None, obsolete_from };
        }
        let continued = stored
            .map(|journal| journal.continued_to(&self.claims))
            .filter(|journal| journal.line_count <= LINES_PER_CLAIM_MAX * self.claims.len());
        let obsolete_from = continued.is_none().then_some(1);
        let mut journal = continued.unwrap_or_else(|| Journal {
            claims: self.claims.clone(),
            segment_count: 0,
            line_count: self.claims.len(),
            newest: list(),
        });
        let segment = journal.take_segment();
        let head = format!("{totals}.{:x}{}", journal.segment_count, journal.newest);
        self.journal = Some(journal);
        Writes { head, segment, obsolete_from }
    }
}

impl Journal {
    fn continued_to(mut self, claims: &BTreeMap<u64, Claim>) -> Self {
        let removed = self.claims.keys().filter(|position| !claims.contains_key(position));
        let set = claims.values().filter(|it| self.claims.get(&it.slot.position) != Some(it));
        for line in removed.map(|position| format!("\n{position:x}")).chain(set.map(Claim::line)) {
            self.newest += &line;
            self.line_count += 1;
        }
        Self { claims: claims.clone(), ..self }
    }

    fn take_segment(&mut self) -> Option<(usize, String)> {
        (self.newest.matches('\n').count() > HEAD_LINES_MAX).then(|| {
            self.segment_count += 1;
            (self.segment_count - 1, std::mem::take(&mut self.newest))
        })
    }
}

impl Claim {
    fn line(&self) -> String {
        let Self { slot, attempts, owner, token } = self;
        format!("\n{} {attempts:x}.{owner:x}.{token:x}", slot.encode())
    }
}

/// A line is a claim, or the position of one that has ended.
fn apply(line: &str, claims: &mut BTreeMap<u64, Claim>) -> Result<(), Error> {
    let Some((slot, rest)) = line.split_once(' ') else {
        let [position] = numbers(line.as_bytes())?;
        return claims.remove(&position).map(drop).ok_or_else(modified_error);
    };
    let slot = Slot::decode(slot.as_bytes())?;
    let [attempts, owner, token] = numbers(rest.as_bytes())?;
    let claim = Claim { slot, attempts: attempts as u32, owner: owner.cast_signed(), token };
    claims.insert(slot.position, claim);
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

    #[test]
    fn a_released_head_stays_as_it_is_beside_an_older_consumer() {
        let line = |position| format!("\n000000000000.{position:012x}.64.0.1 2.7f.1c");
        let released = format!("a.3{}", (1..30).map(line).collect::<String>());
        let mut head = Head::decode(&pair(&released), &[]).expect("it is valid");
        assert_eq!((head.done, head.purged, head.claims.len()), (10, 3, 29));
        assert_eq!(head.take_writes().head, released);
    }

    #[test]
    fn any_changes_are_read_back_and_a_missing_segment_is_noticed() {
        let mut head = Head::default();
        let mut segments = Vec::new();
        for token in 0..4000 {
            let position = rand::random_range(0..60);
            let slot = Slot { due_ms: 0, position, size: 1, attempts: 0, has_names: false };
            head.claims.remove(&position);
            if rand::random_bool(if token % 800 < 400 { 0.8 } else { 0.1 }) {
                let owner = rand::random_range(0..2);
                head.claims.insert(position, Claim { slot, attempts: 1, owner, token });
            }
            head.may_start_journal = true;
            let writes = head.take_writes();
            if let Some((number, value)) = &writes.segment {
                segments.resize(segments.len().max(number + 1), pair("\nunwritten"));
                segments[*number] = pair(value);
            }
            segments.truncate(writes.obsolete_from.unwrap_or(usize::MAX));
            let read = Head::decode(&pair(&writes.head), &segments).expect("it is valid");
            assert_eq!(read.claims, head.claims);
            assert!(segments.len() <= head.claims.len() / 2);
            if let Some((_, others)) = segments.split_last() {
                assert!(Head::decode(&pair(&writes.head), others).is_err());
            }
            if rand::random() {
                head = read;
            }
        }
    }
}
