//! Golden scripts: each file in `tests/scripts` (Raft) and `tests/paxos_scripts` (Multi-Paxos) is a
//! scenario with its expected output.
//!
//! The expected output documents the protocol. `UPDATE_GOLDENFILES=1 cargo test -p
//! althing-consensus golden::` regenerates it. Review the diff, and commit only changes that
//! the papers explain.

use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use crate::cluster::Cluster;
use althing_consensus::paxos::PaxosRules;
use althing_consensus::raft::RaftRules;
use althing_consensus::replication::Protocol;

/// Returns the scripts in `folder`, sorted.
fn scripts(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests").join(folder);
    let listing = fs::read_dir(folder).expect("the script folder exists");
    let mut paths: Vec<PathBuf> =
        listing.map(|file| file.expect("a readable folder").path()).collect();
    paths.sort();
    paths
}

/// Returns the script with the output that this cluster produces, or `None` if it fails or panics.
fn output<P: Protocol>(script: &str, mut cluster: Cluster<P>) -> Option<String> {
    let run = std::panic::AssertUnwindSafe(|| goldenscript::generate(&mut cluster, script).ok());
    catch_unwind(run).ok().flatten()
}

#[test]
fn raft_scripts_match_their_golden_output() {
    run_all::<RaftRules>("scripts");
}

#[test]
fn multi_paxos_scripts_match_their_golden_output() {
    run_all::<PaxosRules>("paxos_scripts");
}

fn run_all<P: Protocol>(folder: &str) {
    let failed: Vec<PathBuf> = scripts(folder)
        .into_iter()
        .filter(|path| {
            let run = || goldenscript::run(&mut Cluster::<P>::default(), path);
            match catch_unwind(run) {
                Ok(Ok(())) => false,
                Ok(Err(error)) => {
                    println!("{}: {error}", path.display());
                    true
                }
                Err(_) => true,
            }
        })
        .collect();
    assert!(failed.is_empty(), "the output of these scripts has changed: {failed:#?}");
}

#[test]
fn a_script_that_expects_something_else_fails() {
    let script = "cluster nodes=1\ntimeout n1\nstatus\n---\nn1@1 leader\n";
    assert_ne!(output(script, Cluster::<RaftRules>::default()).as_deref(), Some(script));
}

/// Each listed planted bug must change the output of at least one script, or trigger an assertion.
#[cfg(feature = "planted-bugs")]
mod planted {
    use althing_consensus::replication::Bug;

    use super::*;

    fn assert_all_detected<P: Protocol>(folder: &str, bugs: &[Bug]) {
        for bug in bugs {
            let detecting = scripts(folder).into_iter().filter(|path| {
                let script = fs::read_to_string(path).expect("a readable script");
                output(&script, Cluster::<P>::with_bug(*bug)).as_ref() != Some(&script)
            });
            let detecting: Vec<PathBuf> = detecting.collect();
            println!("{bug:?} is detected by {} scripts", detecting.len());
            assert!(!detecting.is_empty(), "no script detects {bug:?}");
        }
    }

    #[test]
    fn scripts_detect_planted_raft_bugs() {
        let bugs = [
            Bug::ForgetsVote,
            Bug::CommitsOldTerms,
            Bug::ReadsUnconfirmed,
            Bug::AcknowledgesEarly,
            Bug::KeepsConflicts,
            Bug::SkipsJoint,
            Bug::LeavesJointEarly,
            Bug::ChangesEarly,
            Bug::AsksNewVotersOnly,
            Bug::CountsLearners,
            Bug::CountsItself,
            Bug::KeepsConfiguration,
            Bug::ForgetsConfiguration,
            Bug::InstallsOldConfiguration,
            Bug::StaysWhenRemoved,
            Bug::LeavesSilently,
            Bug::LearnersStand,
            Bug::HandsOverBlindly,
            Bug::WitnessStands,
            Bug::WitnessVotesBlindly,
            Bug::TellsWitnessAll,
            Bug::CountsWitnessBlindly,
        ];
        assert_all_detected::<RaftRules>("scripts", &bugs);
    }

    #[test]
    fn scripts_detect_planted_multi_paxos_bugs() {
        let bugs = [
            Bug::ForgetsPromise,
            Bug::ReusesBallot,
            Bug::TellsNothing,
            Bug::LowestBallotWins,
            Bug::KeepsOldBallots,
            Bug::ForgetsAcceptances,
            Bug::IgnoresLearnedMembers,
            Bug::NeedsOnePromise,
            Bug::ReadsUnconfirmed,
            Bug::AcknowledgesEarly,
            Bug::KeepsConflicts,
            Bug::FillsWithheld,
            Bug::LeadsWithholding,
        ];
        assert_all_detected::<PaxosRules>("paxos_scripts", &bugs);
    }
}
