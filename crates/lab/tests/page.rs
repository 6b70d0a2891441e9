//! Runs the tests in `web/lab/tests` on the built page, with the native hashes of 100 seeds.

use std::process::Command;

use althing_sim::{Consensus, Options, run};
use althing_testbed::{need, program};

#[test]
#[ignore = "needs chromium, lab, nodejs"]
fn the_page_works_in_a_browser() {
    let page = program("lab");
    let node = need("nodejs").path("node");
    let chromium = program("chromium");
    let hashes = (1..=100).map(|seed| {
        let (consensus, name) =
            if seed % 2 == 0 { (Consensus::Raft, "raft") } else { (Consensus::Paxos, "paxos") };
        let hash = run(seed, &Options { consensus, ..Options::default() }).trace_hash;
        format!("seed={seed}&protocol={name} {hash:016x}")
    });
    let output = Command::new(node)
        .args(["--test", "captions.test.mjs", "page.test.mjs", "stories.test.mjs"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../web/lab/tests"))
        .env("ALTHING_LAB_PAGE", page)
        .env("ALTHING_LAB_HASHES", hashes.collect::<Vec<_>>().join("\n"))
        .env("CHROMIUM", chromium)
        .output()
        .expect("node starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
}
