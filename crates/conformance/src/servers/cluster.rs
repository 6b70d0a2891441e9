//! Starts an Althing cluster.

use std::path::{Path, PathBuf};
use std::process::Command;

use althing_testbed::{Member, althing_command};

use crate::Deployment;
use crate::operator::Product;

/// Starts three Althing nodes. `consensus` is `raft` or `paxos`.
pub fn althing(consensus: &str) -> Deployment {
    let program = find_or_build_binary();
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::uniquely_named(3, folder.path());
    let nodes = members.iter().map(|member| {
        let mut command = althing_command(&program);
        command.env("ALTHING_CONSENSUS", consensus).args(member.bootstrap_arguments(&members));
        member.node(command)
    });
    let nodes = nodes.collect();
    Deployment::start(folder, nodes, |addresses| format!("etcd://{}", addresses.join(",")))
        .of(Product::Quorum)
}

/// Returns the path of the `althing` binary in the target folder. Builds it if it is missing, which
/// happens if only this crate is tested.
fn find_or_build_binary() -> PathBuf {
    let test = std::env::current_exe().expect("the path of this executable");
    // A benchmark is in target/PROFILE itself.
    let is_profile = |it: &&Path| !it.ends_with("deps") && !it.ends_with("examples");
    let folder = test.ancestors().skip(1).find(is_profile).expect("it is in target/PROFILE");
    let program = folder.join(format!("althing{}", std::env::consts::EXE_SUFFIX));
    if !program.is_file() {
        println!("building {}, which this test needs", program.display());
        let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        build.args(["build", "--package", "althing-cli", "--target-dir"]);
        build.arg(folder.parent().expect("the profile folder has a parent"));
        if let Some(profile) = folder.file_name().filter(|profile| *profile != "debug") {
            build.arg("--profile").arg(profile);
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
