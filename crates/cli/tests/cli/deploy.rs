//! The Helm chart and the Compose file. Their commands run as processes, without containers.

use std::path::PathBuf;

use althing_testbed::{clean_command, program};

use crate::support::stderr;

#[test]
#[ignore = "needs helm, kubernetes, etcd-3.7, curl, ip, ipv6, root"]
fn the_chart_creates_its_cluster_once_and_refuses_unsafe_upgrades() {
    run_scenario("defaults", &["helm", "kubernetes", "curl"].map(program));
}

#[test]
#[ignore = "needs helm, kubernetes, etcd-3.7, curl, ip, ipv6, root"]
fn the_chart_keeps_every_write_through_restarts_growth_a_lost_volume_and_a_restore() {
    run_scenario("options", &["helm", "kubernetes", "curl"].map(program));
}

#[test]
#[ignore = "needs compose, etcd-3.7, ip, ipv6, root"]
fn the_compose_file_starts_three_members_and_outlasts_a_lost_volume() {
    run_scenario("compose", &[program("compose")]);
}

#[track_caller]
fn run_scenario(name: &str, programs: &[PathBuf]) {
    let etcd = program("etcd-3.7");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deploy/main.py");
    let mut command = clean_command("timeout");
    command.args(["--signal=KILL", "600"]);
    command.args(["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]);
    command.args(["python3", "-Bu", script, name, env!("CARGO_BIN_EXE_althing")]);
    command.args(["etcdctl", "etcdutl"].map(|tool| etcd.with_file_name(tool))).args(programs);
    let output = command.output().expect("the script starts");
    let steps = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{steps}{}", stderr(&output));
}
