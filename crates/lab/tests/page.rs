//! Runs the tests in `web/lab/tests` on the built page.

use std::process::Command;

use althing_sim::{Consensus, Options, run};
use althing_testbed::{need, program};

#[test]
#[ignore = "needs chromium, lab, nodejs"]
fn the_page_works_in_a_browser() {
    assert_passes(node_test("page.test.mjs").env("CHROMIUM", program("chromium")));
}

#[test]
#[ignore = "needs lab, nodejs"]
fn the_captions_are_true() {
    assert_passes(&mut node_test("captions.test.mjs"));
}

#[test]
#[ignore = "needs lab, nodejs"]
fn the_stories_are_true_and_seeds_have_their_native_hashes() {
    let hashes = Vec::from_iter((1..=100).map(native_hash));
    assert_passes(node_test("stories.test.mjs").env("ALTHING_LAB_HASHES", hashes.join("\n")));
}

/// Returns the query of a seed's page, and the hash of its trace.
fn native_hash(seed: u64) -> String {
    let (consensus, name) = match seed % 2 {
        0 => (Consensus::Raft, "raft"),
        _ => (Consensus::Paxos, "paxos"),
    };
    let hash = run(seed, &Options { consensus, ..Options::default() }).trace_hash;
    format!("seed={seed}&protocol={name} {hash:016x}")
}

fn node_test(file: &str) -> Command {
    let mut node = Command::new(need("nodejs").path("node"));
    node.args(["--test", file])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../web/lab/tests"))
        .env("ALTHING_LAB_PAGE", program("lab"));
    node
}

fn assert_passes(node: &mut Command) {
    let output = node.output().expect("node starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
}
