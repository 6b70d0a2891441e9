//! Starts an Althing cluster.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use althing_testbed::{Member, clean_command, without_package_variables};

use crate::Deployment;
use crate::operator::Product;

/// Starts three Althing nodes. `consensus` is `raft` or `paxos`.
pub fn althing(consensus: &str) -> Deployment {
    static PROGRAM: LazyLock<PathBuf> = LazyLock::new(find_or_build_binary);
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::uniquely_named(3, folder.path());
    let nodes = members.iter().map(|member| {
        let mut command = clean_command(&*PROGRAM);
        command.env("ALTHING_CONSENSUS", consensus).args(member.bootstrap_arguments(&members));
        member.node(command)
    });
    let nodes = nodes.collect();
    Deployment::start(folder, nodes, |addresses| format!("etcd://{}", addresses.join(",")))
        .of(Product::Quorum)
}

/// Returns the path of the `althing` binary in the target folder.
fn find_or_build_binary() -> PathBuf {
    let folder = althing_testbed::profile_folder();
    let program = folder.join(format!("althing{}", std::env::consts::EXE_SUFFIX));
    // Cargo builds the tests of this crate without the command, so that can be of older code.
    let may_be_old = std::env::var("CARGO_PKG_NAME").as_deref() == Ok(env!("CARGO_PKG_NAME"));
    if may_be_old || !program.is_file() {
        build(&folder);
    }
    program
}

fn build(profile_folder: &Path) {
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // From the root, cargo picks the same features as for `cargo test`.
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    build.args(["build", "--quiet", "--bin", "althing", "--target-dir"]);
    build.arg(profile_folder.parent().expect("the profile folder has a parent"));
    build.args(cfg!(feature = "kafka").then_some("--features=althing-conformance/kafka"));
    if let Some(profile) = profile_folder.file_name().filter(|profile| *profile != "debug") {
        build.arg("--profile").arg(profile);
    }
    let status = without_package_variables(build).status();
    assert!(status.is_ok_and(|status| status.success()), "cannot build the command `althing`");
}
