//! What a peer lists in the engine so that a connection comes about.

use althing_swarm::Digest;

use super::calls::DIAL_BACKS_MAX;
use crate::share::address::ADDRESSES_MAX;
use crate::share::tracker::{from_hex, hex, split_words};

/// Its payload has `card FINGERPRINT ADDRESS,... PEER:CALL,...`. It is a member of its own, because
/// version 0.2 passes over a peer whose payload has more than one address.
pub(super) struct PeerCard {
    pub(super) fingerprint: Digest,
    pub(super) addresses: Vec<String>,
    /// The peers that should dial this one, each with the number of the call.
    pub(super) calls: Vec<(u64, u64)>,
}

impl PeerCard {
    /// Returns `None` if the card would tell nothing new.
    pub(super) fn payload(&self) -> Option<String> {
        let calls = self.calls.iter().map(|(peer, call)| format!("{peer}:{call}"));
        let calls = Vec::from_iter(calls).join(",");
        (self.addresses.len() > 1 || !calls.is_empty()).then(|| {
            format!("card {} {} {calls}", hex(&self.fingerprint), self.addresses.join(","))
        })
    }

    pub(super) fn parse(payload: &[u8]) -> Option<Self> {
        let ["card", fingerprint, addresses, calls] = split_words(payload)? else { return None };
        let call = |text: &str| {
            let (peer, call) = text.split_once(':')?;
            peer.parse().ok().zip(call.parse().ok())
        };
        Some(Self {
            fingerprint: from_hex(fingerprint)?,
            addresses: addresses.split(',').take(ADDRESSES_MAX).map(str::to_owned).collect(),
            calls: calls.split(',').take(DIAL_BACKS_MAX).filter_map(call).collect(),
        })
    }
}
