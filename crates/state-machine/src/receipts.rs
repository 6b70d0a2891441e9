//! Remembers the commands that have an ID, so that a retry does not apply them again.
//!
//! Whether a command applies depends only on the tickets in the log. It never depends on the sizes
//! of outputs, which can differ between versions.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec;

/// This many stay beyond their expiry, so a wrong clock cannot erase them all.
const RECEIPTS_MIN: usize = 100_000;
const RECEIPTS_MAX: usize = 4_000_000;
const OUTPUT_BYTES_MAX: usize = 256 << 20;
/// It exceeds one, so that the table shrinks after a burst.
const EXPIRED_PER_COMMAND: usize = 2;

/// Identifies a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub id: String,
    /// The command's digest.
    pub fingerprint: u64,
    /// The proposer's Unix time in seconds, as `expiry` is.
    pub time: u64,
    pub expiry: u64,
}

impl Ticket {
    pub const ID_BYTES_MAX: usize = 128;
}

/// Why a command with an ID has no output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("another command has this ID")]
    OtherCommand,
    #[error("the cluster remembers {RECEIPTS_MAX} IDs already; shorten `id_retention`")]
    Full,
    #[error("the command was applied earlier, and its output could not be kept")]
    OutputLost,
}

#[derive(Default)]
pub(crate) struct Receipts {
    by_id: BTreeMap<String, Receipt>,
    /// The expiries and IDs of those with an output, and of the others.
    with_output: BTreeSet<(u64, String)>,
    without_output: BTreeSet<(u64, String)>,
    output_bytes: usize,
}

#[derive(Serialize, Deserialize)]
struct Receipt {
    fingerprint: u64,
    expiry: u64,
    /// It is empty if it was not kept.
    output: Vec<u8>,
}

impl Receipts {
    /// Calls `apply`, or returns the output of an earlier call.
    pub(crate) fn once<O: Serialize + DeserializeOwned>(
        &mut self,
        Ticket { id, fingerprint, time, expiry }: Ticket,
        apply: impl FnOnce() -> O,
    ) -> Result<O, Refusal> {
        match self.by_id.get(&id) {
            Some(it) if it.fingerprint != fingerprint => return Err(Refusal::OtherCommand),
            Some(it) => return codec::decode(&it.output).map_err(|_| Refusal::OutputLost),
            None => self.expire(time),
        }
        if self.by_id.len() >= RECEIPTS_MAX {
            return Err(Refusal::Full);
        }

        let result = apply();
        let kept = codec::encode(&result).ok().filter(|it| it.0.len() <= OUTPUT_BYTES_MAX);
        let (output, _) = kept.unwrap_or_default();
        self.drop_oldest_outputs(OUTPUT_BYTES_MAX - output.len());
        self.insert(id, Receipt { fingerprint, expiry, output });
        Ok(result)
    }

    pub(crate) fn save(&self, writer: &mut dyn Write) -> io::Result<()> {
        codec::write(&self.by_id, writer)
    }

    pub(crate) fn load(reader: &mut dyn Read) -> io::Result<Self> {
        let by_id: BTreeMap<String, Receipt> = codec::read(reader)?;
        let mut receipts = Self::default();
        by_id.into_iter().for_each(|(id, receipt)| receipts.insert(id, receipt));
        Ok(receipts)
    }

    fn insert(&mut self, id: String, receipt: Receipt) {
        let by_expiry = if receipt.output.is_empty() {
            &mut self.without_output
        } else {
            &mut self.with_output
        };
        by_expiry.insert((receipt.expiry, id.clone()));
        self.output_bytes += receipt.output.len();
        self.by_id.insert(id, receipt);
    }

    fn drop_oldest_outputs(&mut self, bytes_max: usize) {
        while self.output_bytes > bytes_max
            && let Some(oldest) = self.with_output.pop_first()
        {
            let receipt = self.by_id.get_mut(&oldest.1).expect("it is listed");
            self.output_bytes -= std::mem::take(&mut receipt.output).len();
            self.without_output.insert(oldest);
        }
    }

    /// Forgets the oldest IDs. They are the same on every node, whichever outputs it has.
    fn expire(&mut self, now: u64) {
        let surplus = self.by_id.len().saturating_sub(RECEIPTS_MIN).min(EXPIRED_PER_COMMAND);
        for _ in 0..surplus {
            let firsts = self.with_output.first().into_iter().chain(self.without_output.first());
            let Some(oldest) = firsts.min().filter(|it| it.0 < now).cloned() else { return };

            self.with_output.remove(&oldest);
            self.without_output.remove(&oldest);
            self.output_bytes -= self.by_id.remove(&oldest.1).map_or(0, |it| it.output.len());
        }
    }
}

#[test]
fn old_outputs_make_room_for_new_ones() {
    let mut receipts = Receipts::default();
    let mut once = |time: u64| {
        let ticket = Ticket { id: time.to_string(), fingerprint: 0, time, expiry: time + 600 };
        receipts.once(ticket, || "x".repeat(OUTPUT_BYTES_MAX / 8)).map(drop)
    };
    (0..9).for_each(|time| once(time).expect("it applies"));
    assert_eq!([0, 2, 8].map(once), [Err(Refusal::OutputLost), Ok(()), Ok(())]);
}

#[test]
fn an_id_is_forgotten_only_if_it_has_expired_and_many_remain() {
    let mut receipts = Receipts::default();
    let mut once = |id: usize, time: u64| {
        let ticket = Ticket { id: id.to_string(), fingerprint: 0, time, expiry: time + 10 };
        receipts.once(ticket, || time).expect("there is room")
    };
    assert_eq!([once(0, 1), once(1, 500), once(0, 500)], [1, 500, 1]);
    (2..RECEIPTS_MIN + 9).for_each(|id| _ = once(id, 510));
    assert_eq!([once(0, 510), once(1, 510)], [510, 500]);
}
