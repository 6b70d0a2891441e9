//! Who holds which message.
//!
//! A claim moves a message from `waiting/` to a key that names its owner and its token. Consumers
//! that take different messages therefore share no key, and none reads past what others hold.

use std::collections::{BTreeMap, BTreeSet};

use althing_engine_api::Error;
use althing_engine_api::engine::Token;
use althing_engine_api::queue::Receipt;
use althing_etcd_api::etcdserverpb::{RangeRequest, RangeResponse};

use super::group::Group;
use super::layout::{Keys, Slot, modified_error, numbers};
use crate::etcd::store::get_prefix;

/// A message that a consumer has claimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) slot: Slot,
    /// The consumer's lease.
    pub(super) owner: i64,
    pub(super) token: u64,
}

impl Claim {
    pub(super) fn key(&self, keys: &Keys) -> String {
        let Self { slot, owner, token } = self;
        format!("{}{owner:x}.{token:x}/{}", keys.held(slot.position), slot.encode())
    }

    pub(super) fn decode(key: &[u8]) -> Result<Self, Error> {
        let holder = key.rsplit(|byte| *byte == b'/').nth(1).unwrap_or_default();
        let [owner, token] = numbers(holder)?;
        Ok(Self { slot: Slot::decode(key)?, owner: owner.cast_signed(), token })
    }

    pub(super) fn receipt(&self) -> Result<Receipt, Error> {
        let token = Token::new(self.token).ok_or_else(modified_error)?;
        Ok(Receipt { handle: self.slot.position, token })
    }
}

/// All claims of a group, and the leases of its live consumers.
pub(super) struct Holdings {
    pub(super) claims: Vec<Claim>,
    pub(super) live: BTreeSet<i64>,
}

impl Holdings {
    pub(super) fn reads(keys: &Keys) -> Vec<RangeRequest> {
        vec![get_prefix(&keys.at("consumer/")), keys_under(&keys.at("held/"))]
    }

    pub(super) fn decode(found: &[RangeResponse]) -> Result<Self, Error> {
        let claims = found[1].kvs.iter().map(|pair| Claim::decode(&pair.key));
        Ok(Self { claims: claims.collect::<Result<_, _>>()?, live: live_consumers(&found[0]) })
    }

    pub(super) fn is_live(&self, claim: &Claim) -> bool {
        self.live.contains(&claim.owner)
    }
}

impl Group {
    /// Returns the claims of those receipts whose message is neither claimed again nor settled.
    pub(super) async fn current(
        &self,
        receipts: &[Receipt],
    ) -> Result<BTreeMap<Receipt, Claim>, Error> {
        let reads =
            Vec::from_iter(receipts.iter().map(|it| keys_under(&self.keys.held(it.handle))));

        let mut claims = BTreeMap::new();
        for pair in self.first_of_each(reads).await?.into_iter().flatten() {
            let claim = Claim::decode(&pair.key)?;
            claims.insert(claim.receipt()?, claim);
        }
        Ok(claims)
    }
}

/// Returns the leases in a read of the `consumer/` keys.
pub(super) fn live_consumers(response: &RangeResponse) -> BTreeSet<i64> {
    response.kvs.iter().map(|pair| pair.lease).collect()
}

pub(super) fn keys_under(prefix: &str) -> RangeRequest {
    RangeRequest { keys_only: true, ..get_prefix(prefix) }
}
