//! Rebuilds a claim from what a server stores of it.

use std::sync::Arc;

use crate::engine::{Access, Claim, ClaimId, Lease, Resource};

/// Returns a claim that names a stored member, or `None` if `id` is no claim ID.
pub fn stored_claim(lease: &Lease, resource: Resource, id: &str, is_shared: bool) -> Option<Claim> {
    Some(Claim {
        line: resource,
        id: ClaimId::new(u128::from_str_radix(id, 16).ok()?),
        lease: lease.clone(),
        access: if is_shared { Access::Shared } else { Access::Exclusive },
        waits: true,
        payload: Arc::default(),
    })
}
