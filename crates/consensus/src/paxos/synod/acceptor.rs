//! The acceptor role of single-decree Paxos.

use althing_core::Ballot;

use super::{Accept, Accepted, PersistThenSend, Prepare, Promise};

/// A Paxos acceptor: the highest promised ballot and the last accepted proposal.
///
/// Its state must be durable before it responds. An acceptor that has lost its state must not
/// rejoin under its old id, because quorums may depend on its promises.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor<V> {
    promised: Ballot,
    accepted: Option<Accept<V>>,
}

/// Error: the request's ballot is below the promised one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Refused {
    /// The request's ballot.
    pub ballot: Ballot,
    /// The higher ballot that was promised.
    pub promised: Ballot,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self { promised: Ballot::ZERO, accepted: None }
    }
}

impl<V: Clone> Acceptor<V> {
    /// Phase 1(b): promises to accept no lower ballot, unless a higher ballot was promised.
    ///
    /// A repeated request gets another response, because the first may have been lost.
    ///
    /// # Errors
    /// A greater ballot was promised.
    pub fn prepare(
        &mut self,
        Prepare(ballot): Prepare,
    ) -> Result<PersistThenSend<Self, Promise<V>>, Refused> {
        self.raise_promise(ballot)?;
        let promise = Promise { ballot, accepted: self.accepted.clone() };
        Ok(PersistThenSend::new(self.clone(), promise))
    }

    /// Phase 2(b), the paper's P1a: accepts unless a greater ballot was promised.
    ///
    /// # Errors
    /// A greater ballot was promised.
    pub fn accept(
        &mut self,
        accept: Accept<V>,
    ) -> Result<PersistThenSend<Self, Accepted<V>>, Refused> {
        // Accepting a ballot implies promising it.
        self.raise_promise(accept.ballot)?;
        let accepted = Accepted { ballot: accept.ballot, value: accept.value.clone() };
        self.accepted = Some(accept);
        Ok(PersistThenSend::new(self.clone(), accepted))
    }

    fn raise_promise(&mut self, ballot: Ballot) -> Result<(), Refused> {
        if ballot < self.promised {
            return Err(Refused { ballot, promised: self.promised });
        }
        self.promised = ballot;
        Ok(())
    }

    /// Returns the highest promised ballot.
    pub const fn promised(&self) -> Ballot {
        self.promised
    }

    /// Returns the last accepted proposal.
    pub const fn accepted(&self) -> Option<&Accept<V>> {
        self.accepted.as_ref()
    }
}
