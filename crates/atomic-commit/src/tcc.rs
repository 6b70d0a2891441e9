//! Try-confirm-cancel (TCC): each service first makes a reservation, and then all reservations are
//! confirmed or all are cancelled (Guy Pardon and Cesare Pautasso, *Atomic Distributed
//! Transactions: a RESTful Design*, 2014).
//!
//! This is two-phase commit for services that cannot list their prepared work, so no outcome can be
//! presumed. A participant is persisted before it reserves anything, and both outcomes are retried
//! until they are acknowledged.

use crate::Decision;

/// A request to a participant. The driver retries it until it succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// Confirms this participant's reservation.
    Confirm(usize),
    /// Cancels this participant's reservation, if it made one.
    Cancel(usize),
}

/// One TCC transaction. Its durable state is the participants and the decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tcc {
    /// Whether each participant has acknowledged the decision.
    is_acknowledged: Vec<bool>,
    decision: Option<Decision>,
}

impl Tcc {
    /// Adds a participant and returns its zero-based index, or `None` if the transaction is already
    /// decided. The caller must persist this before the participant reserves anything.
    pub fn enlist(&mut self) -> Option<usize> {
        if self.decision.is_some() {
            return None;
        }
        self.is_acknowledged.push(false);
        Some(self.is_acknowledged.len() - 1)
    }

    /// Sets the decision unless there is one, and returns the effective decision. The caller must
    /// persist it before it calls any participant.
    pub fn decide(&mut self, decision: Decision) -> Decision {
        *self.decision.get_or_insert(decision)
    }

    /// Returns the decision, if there is one.
    pub const fn decision(&self) -> Option<Decision> {
        self.decision
    }

    /// Returns the calls to make now. They may run concurrently.
    pub fn due(&self) -> Vec<Call> {
        let Some(decision) = self.decision else { return Vec::new() };
        let open = self
            .is_acknowledged
            .iter()
            .enumerate()
            .filter(|(_, is_acknowledged)| !**is_acknowledged);
        let call = |(number, _)| match decision {
            Decision::Commit => Call::Confirm(number),
            Decision::Abort => Call::Cancel(number),
        };
        open.map(call).collect()
    }

    /// Records that a call succeeded. Returns whether the state changed.
    pub fn record_ack(&mut self, call: Call) -> bool {
        if !self.due().contains(&call) {
            return false;
        }
        let (Call::Confirm(number) | Call::Cancel(number)) = call;
        self.is_acknowledged[number] = true;
        true
    }

    /// Returns whether all participants have acknowledged the decision.
    pub fn is_complete(&self) -> bool {
        self.decision.is_some()
            && self.is_acknowledged.iter().all(|is_acknowledged| *is_acknowledged)
    }
}
