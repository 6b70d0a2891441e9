//! Two clusters whose members have the same IDs, and whose addresses get mixed up.
//!
//! The nodes run the server's replicas, its store and the rules of
//! [`althing_storage::recognition`]. They crash, lose connections, and save their records late.

mod node;
mod site;

use std::panic::{AssertUnwindSafe, catch_unwind};

use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use althing_consensus::replication::Protocol;

use self::site::Site;

const FIRST: [usize; 3] = [0, 1, 2];
const SECOND: [usize; 3] = [3, 4, 5];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    /// A node has written a command of the other cluster to its log.
    MixedLogs,
    /// A healthy node has believed that it was rolled back.
    Stopped,
    /// A member commits nothing or gets no identity, although the faults have ended.
    Stuck,
    /// A replica has failed an assertion.
    Panicked,
}

type Scenario<P> = fn(&mut Site<P>) -> Result<(), Harm>;

/// The addresses are mixed up from the first moment of the second cluster.
fn twins<P: Protocol>(site: &mut Site<P>) -> Result<(), Harm> {
    site.run(&FIRST)?;
    site.misdirection = 0.3;
    site.run(&[FIRST, SECOND].concat())
}

/// Two members start anew. The third returns while they do, or later.
fn survivor<P: Protocol>(site: &mut Site<P>) -> Result<(), Harm> {
    site.run(&FIRST)?;
    site.misdirection = 0.5;
    let absence = 1 << site.random.below(10);
    site.disturb(&SECOND[..2], absence)?;
    site.disturb(&[FIRST[2], SECOND[0], SECOND[1]], 600)?;
    site.run(&SECOND[..2])
}

/// The survivor's cluster never had an identity.
fn older_survivor<P: Protocol>(site: &mut Site<P>) -> Result<(), Harm> {
    site.run_older_version(&FIRST)?;
    site.run(&SECOND[..2])?;
    site.misdirection = 0.5;
    site.disturb(&[FIRST[2], SECOND[0], SECOND[1]], 600)?;
    site.run(&SECOND[..2])
}

/// One member is away while the others get the identity. Then a twin appears.
fn upgrade<P: Protocol>(site: &mut Site<P>) -> Result<(), Harm> {
    site.run_older_version(&FIRST)?;
    site.run(&FIRST[..2])?;
    twins(site)
}

/// Requires that no seed does harm with identities, and that one does `expected` without.
fn check<P: Protocol>(scenario: Scenario<P>, expected: Harm) {
    let run = |seed, has_identities| {
        let mut site = Site::new(seed, has_identities);
        catch_unwind(AssertUnwindSafe(|| scenario(&mut site))).unwrap_or(Err(Harm::Panicked))
    };
    let seeds = if std::env::var_os("ALTHING_SOAK").is_some() { 1000 } else { 30 };
    for seed in 0..seeds {
        assert_eq!(run(seed, true), Ok(()), "seed {seed}");
    }
    assert!((0..200).any(|seed| run(seed, false) == Err(expected)), "the scenario is harmless");
}

#[test]
fn twin_clusters_do_not_harm_each_other() {
    check::<RaftRules>(twins, Harm::Stopped);
    check::<PaxosRules>(twins, Harm::Stopped);
}

#[test]
fn a_survivor_does_not_mix_its_log_with_a_new_majority() {
    check::<RaftRules>(survivor, Harm::MixedLogs);
    check::<PaxosRules>(survivor, Harm::MixedLogs);
}

#[test]
fn a_survivor_without_an_identity_does_not_mix_its_log() {
    check::<RaftRules>(older_survivor, Harm::MixedLogs);
    check::<PaxosRules>(older_survivor, Harm::MixedLogs);
}

#[test]
fn an_upgrade_gives_every_member_the_identity() {
    check::<RaftRules>(upgrade, Harm::Stopped);
    check::<PaxosRules>(upgrade, Harm::Stopped);
}
