use std::path::PathBuf;
use std::process::Command;

use althing_testbed::{Member, althing_command};

use crate::Deployment;

/// Three nodes of Althing that agree by this protocol: `raft` or `paxos`.
pub fn althing(consensus: &str) -> Deployment {
    let program = program();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::uniquely_named(3, folder.path());
    let nodes = members.iter().map(|member| {
        let mut command = althing_command(&program);
        command.env("ALTHING_CONSENSUS", consensus).args(member.bootstrap_arguments(&members));
        member.node(command)
    });
    let nodes = nodes.collect();
    Deployment::start(folder, nodes, |addresses| format!("etcd://{}", addresses.join(",")))
}

/// The program `althing`, which lies beside the folder of the tests. Whoever tests the whole
/// workspace has built it by now; for whoever runs this test alone it is built here.
fn program() -> PathBuf {
    let test = std::env::current_exe().expect("it runs");
    let folder = test.ancestors().nth(2).expect("a test is two folders deep in that of the target");
    let program = folder.join(format!("althing{}", std::env::consts::EXE_SUFFIX));
    if !program.is_file() {
        println!("building {}, which this test starts", program.display());
        let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        build.args(["build", "--package", "althing-cli", "--target-dir"]);
        build.arg(folder.parent().expect("the folder of the profile is in that of the target"));
        if folder.ends_with("release") {
            build.arg("--release");
        }
        let built = build.status().is_ok_and(|status| status.success());
        assert!(
            built && program.is_file(),
            "{} is missing: build it with `cargo build -p althing-cli`",
            program.display()
        );
    }
    program
}
