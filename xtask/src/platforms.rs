//! Checks macOS and Arm Linux from an x86-64 Linux machine.

use std::env::consts::{ARCH, OS};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::command::{run_quietly, succeeds, target_dir};
use crate::cost::timed;
use crate::install::from_conda;
use crate::python::{self, GLIBC};

const MACOS: &str = "aarch64-apple-darwin";
const ARM_LINUX: &str = "aarch64-unknown-linux-gnu";

/// The emulator, and the C library of the programs that it runs.
const QEMU: [&str; 2] = ["qemu-execve-aarch64=10.2", "sysroot_linux-aarch64=2.39"];

/// The tests that run in the emulator. The model checks of consensus would take too long.
const EMULATED: [&str; 2] = [
    "--lib --package althing-core --package althing-consensus",
    "--tests --package althing-storage --package althing-ring --features althing-storage/real-disk",
];

type Step = fn(&Path) -> Result<bool>;

/// Runs every check, and continues after a failure. Returns whether all passed.
pub(crate) fn run(root: &Path) -> Result<bool> {
    ensure!(
        OS == "linux" && ARCH == "x86_64",
        "the tools of this task need x86-64 Linux; on this machine, run `cargo test`"
    );
    let mut rustup = Command::new("rustup");
    rustup.args(["target", "add", MACOS, ARM_LINUX]).current_dir(root);
    run_quietly(&mut rustup).context("cannot add Rust's targets for the other platforms")?;

    let steps: [(&str, Step); 3] = [
        ("mypy for macOS", |root| python::check_types_for(root, "darwin")),
        ("clippy for macOS", lint_for_macos),
        ("tests on emulated Arm Linux", test_on_arm_linux),
    ];
    let mut failed = Vec::new();
    for (name, step) in steps {
        if !timed(name, || step(root))? {
            failed.push(name);
        }
    }
    if failed.is_empty() {
        println!("platforms: ok");
    } else {
        println!("platforms: FAILED: {}", failed.join(", "));
    }
    Ok(failed.is_empty())
}

fn lint_for_macos(root: &Path) -> Result<bool> {
    let mut clippy = cross_cargo(root, "clippy", MACOS)?;
    // This replaces mimalloc's build script, whose C code needs Apple's SDK. Clippy links nothing.
    clippy.arg("--config").arg(format!("target.{MACOS}.mimalloc.rustc-link-lib=[]"));
    clippy.arg("--features=servers,soak");
    succeeds(clippy.args(["--workspace", "--all-targets", "--keep-going", "--", "-D", "warnings"]))
}

fn test_on_arm_linux(root: &Path) -> Result<bool> {
    let qemu = target_dir(root).join("tools/qemu");
    from_conda(&qemu, &QEMU).context("cannot install QEMU")?;
    let emulator = qemu.join("bin/qemu-execve-aarch64");
    let runner = format!("target.{ARM_LINUX}.runner=[{emulator:?}]");
    let mut has_passed = true;
    for tests in EMULATED {
        let mut test = cross_cargo(root, "test", &format!("{ARM_LINUX}.2.{GLIBC}"))?;
        test.env("QEMU_LD_PREFIX", qemu.join("aarch64-conda-linux-gnu/sysroot"));
        // With this, a program that a test starts is emulated too.
        test.env("QEMU_EXECVE", &emulator);
        test.args(["--config", &runner, "--no-fail-fast"]).args(tests.split(' '));
        // Unoptimized code is too slow in the emulator.
        test.arg("--release").env("CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS", "true");
        test.env("CARGO_PROFILE_RELEASE_OVERFLOW_CHECKS", "true");
        // That test starts this machine's rustc, which the emulator cannot run.
        test.args(["--", "--skip", "old_program_runs_without_default_features"]);
        // `--tests` builds no example.
        test.args(["--skip", "the_example_of_a_circle"]);
        has_passed &= succeeds(&mut test)?;
    }
    Ok(has_passed)
}

/// Returns a command of cargo for `target`, with Zig as the C compiler and the linker.
fn cross_cargo(root: &Path, subcommand: &str, target: &str) -> Result<Command> {
    let zig = python::install_zig(root)?;
    // Another C compiler would discard what the ordinary builds have in the target folder.
    let output = target_dir(root).join("platforms");

    let mut cargo = python::tool(root, &zig, "cargo-zigbuild");
    cargo.env("CARGO_ZIGBUILD_CACHE_DIR", output.join("zig"));
    cargo.env("ZIG_GLOBAL_CACHE_DIR", output.join("zig")).env("CARGO_TARGET_DIR", output);
    cargo.args([subcommand, "--quiet", "--locked", "--target", target]);
    Ok(cargo)
}
