//! `althing run` on hosts without a shared disk, with a real sshd and a real Slurm.

use std::fs;
use std::path::Path;

use althing_testbed::{clean_command, program};

use crate::support::stderr;

#[test]
#[ignore = "needs sshd"]
fn converting_counting_and_sweeping_take_one_command_each() {
    run_on_hosts("scenarios.sh");
}

#[test]
#[ignore = "needs sshd"]
fn a_job_outlasts_a_dead_host_a_cut_link_and_a_killed_submitter() {
    run_on_hosts("crashes.sh");
}

#[test]
#[ignore = "needs sshd"]
fn long_tasks_outlast_a_cut_link_and_a_sleeping_submitter() {
    run_on_hosts("links.sh");
}

#[test]
#[ignore = "needs sshd, slurm"]
fn each_job_of_the_manual_continues_after_an_interruption() {
    let blocks = tempfile::tempdir().expect("a temporary folder");
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let pages = ["README.md", "docs/guides/jobs.md", "docs/guides/machines.md"]
        .map(|page| fs::read_to_string(repository.join(page)).expect("the page exists"));

    let rests = pages.iter().flat_map(|page| page.split("\n```sh\n").skip(1));
    let all = rests.map(|rest| rest.split_once("```").expect("the block ends").0);
    // An optimized build takes half an hour, and pods need a kubelet.
    let can_run = |block: &&str| !block.contains("cargo install") && !block.contains("kubectl");
    for (number, block) in all.filter(can_run).enumerate() {
        fs::write(blocks.path().join(format!("{number:02}")), block).expect("it is writable");
    }

    run_on_hosts_with("manual.sh", &[blocks.path()]);
}

#[test]
#[ignore = "needs sshd, bindfs"]
fn refused_logins_and_full_disks_are_named_and_lose_nothing() {
    run_on_hosts("refusals.sh");
}

#[test]
#[ignore = "needs sshd, redis"]
fn files_reach_the_workers_of_an_engine_without_passing_through_it() {
    run_on_hosts("engine.sh");
}

#[test]
#[ignore = "needs sshd, slurm"]
fn slurm_brings_the_nodes_and_gets_all_of_them_back() {
    run_on_hosts("slurm.sh");
}

#[track_caller]
fn run_on_hosts(script: &str) {
    run_on_hosts_with(script, &[]);
}

#[track_caller]
fn run_on_hosts_with(script: &str, folders: &[&Path]) {
    program("sshd");
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut hosts = clean_command("timeout");
    hosts.args(["--signal=KILL", "600"]).arg(package.join("../testbed/hosts.sh"));
    hosts.arg(env!("CARGO_BIN_EXE_althing")).arg(package.join("tests/machines").join(script));
    let output = hosts.args(folders).output().expect("the script starts");
    assert!(output.status.success(), "{}", stderr(&output));
}
