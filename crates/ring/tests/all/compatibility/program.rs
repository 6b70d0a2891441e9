//! A program written for the first release. It uses only that API and asserts that release's
//! owners. Do not update it to newer names.

#![allow(deprecated, reason = "tests the deprecated names")]

use althing_ring::PointBits::{SixtyFour, ThirtyTwo};
use althing_ring::{
    DefaultHash, Jump, Loads, Maglev, Memento, MultiProbe, Owned, Placement, Rendezvous, Ring,
    RingError, Settings,
};

const NODES: [&str; 4] = ["a", "b", "c", "d"];

fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(1, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn owners(placement: &dyn Placement<&'static str>) -> String {
    (0..16_u8).filter_map(|key| placement.owner_of(hash(&[key, key])).copied()).collect()
}

/// With the feature, `DefaultHash` and an omitted hasher type mean `RapidHash`.
#[cfg(feature = "rapidhash")]
fn default_hasher() -> Result<(), RingError> {
    let hasher: DefaultHash = althing_ring::RapidHash;
    let nodes = ["alpha", "beta", "gamma", "delta"];
    let ring: Ring<&str> = Ring::with(Settings::default(), hasher, nodes)?;
    assert_eq!(ring, Ring::new(nodes)?);
    let owners: Vec<&str> = (0..8).filter_map(|key| ring.owner(key.to_string()).copied()).collect();
    assert_eq!(owners.join(" "), "delta delta alpha gamma delta gamma alpha alpha");
    Ok(())
}

/// Without the feature, `DefaultHash` and an omitted hasher type mean a function pointer.
#[cfg(not(feature = "rapidhash"))]
fn default_hasher() -> Result<(), RingError> {
    let hasher: DefaultHash = hash;
    let ring: Ring<&str> = Ring::with(Settings::default(), hasher, NODES)?;
    assert_eq!(owners(&ring), owners(&Ring::with(Settings::default(), hash, NODES)?));
    assert_eq!(owners(&Jump::<&str>::with(hash, NODES)?), owners(&Jump::with(hash, NODES)?));
    Ok(())
}

pub(crate) fn main() -> Result<(), RingError> {
    default_hasher()?;
    let ring = Ring::with(Settings::default().point_bits(SixtyFour), hash, NODES)?;
    let maglev = Maglev::with(hash, Some(100), NODES)?;
    let all = [
        owners(&ring),
        owners(&maglev),
        owners(&Jump::with(hash, NODES)?),
        owners(&Memento::with(hash, NODES)?),
        owners(&MultiProbe::with(hash, NODES)?),
        owners(&Rendezvous::with(hash, NODES)?),
    ];
    let expected = [
        "acbcacbdacbcacbd",
        "bcddacacddabbaad",
        "bdddaabbbcabbabd",
        "bdddaabbbcabbabd",
        "abbddbccadcacaba",
        "cdbabacbbcddaabd",
    ];
    assert_eq!(all, expected);
    assert_eq!(maglev.places(), 101);

    let bits = match ring.settings().point_bits {
        ThirtyTwo => 32,
        SixtyFour => 44,
    };
    assert!(ring.points().all(|(point, _)| point << bits == 0));
    for Owned { range, owner } in ring.ranges() {
        assert_eq!(ring.first_that(*range.start(), |_| true), Some(owner));
    }

    let mut loads = Loads::new(1_000);
    assert_eq!(loads.place(&ring, "key").ok(), ring.owner("key"));
    assert_eq!(loads.place_hash(&ring, hash(b"key")).ok(), ring.owner("key"));
    assert_eq!(ring.owner("key").map(|id| loads.of(id)), Some(2));
    Ok(())
}
