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
    by_expiry: BTreeSet<(u64, String)>,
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
        let kept = codec::encode(&result).ok().filter(|_| self.output_bytes <= OUTPUT_BYTES_MAX);
        let (output, _) = kept.unwrap_or_default();
        self.output_bytes += output.len();
        self.by_expiry.insert((expiry, id.clone()));
        self.by_id.insert(id, Receipt { fingerprint, expiry, output });
        Ok(result)
    }

    pub(crate) fn save(&self, writer: &mut dyn Write) -> io::Result<()> {
        codec::write(&self.by_id, writer)
    }

    pub(crate) fn load(reader: &mut dyn Read) -> io::Result<Self> {
        let by_id: BTreeMap<String, Receipt> = codec::read(reader)?;
        let by_expiry = by_id.iter().map(|(id, it)| (it.expiry, id.clone())).collect();
        Ok(Self { output_bytes: by_id.values().map(|it| it.output.len()).sum(), by_expiry, by_id })
    }

    fn expire(&mut self, now: u64) {
        let surplus = self.by_id.len().saturating_sub(RECEIPTS_MIN).min(EXPIRED_PER_COMMAND);
        for (_, id) in self.by_expiry.extract_if(..(now, String::new()), |_| true).take(surplus) {
            self.output_bytes -= self.by_id.remove(&id).map_or(0, |it| it.output.len());
        }
    }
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
