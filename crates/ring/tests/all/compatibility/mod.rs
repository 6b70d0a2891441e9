//! Runs a program written for the first release, with and without the default features.

mod program;

use std::path::Path;
use std::process::Command;

#[test]
fn old_program_runs_with_default_features() {
    program::main().expect("the nodes are valid");
}

/// Calls rustc directly, because cargo would merge in the features that the other tests enable.
/// The crate has no dependencies without features.
#[test]
fn old_program_runs_without_default_features() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR"));
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join("ring-without-features");
    let rustc = |file: &str| {
        let mut command = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
        command.args(["--edition=2024", "-Dwarnings", "--out-dir"]).arg(&out);
        command.arg(sources.join(file));
        command
    };
    run(rustc("src/lib.rs").args(["--crate-type=rlib", "--crate-name=althing_ring"]));
    run(rustc("tests/all/compatibility/program.rs")
        .args(["--extern=althing_ring", "-L"])
        .arg(&out));
    run(&mut Command::new(out.join("program")));
}

fn run(command: &mut Command) {
    let output = command.output().expect("the command starts");
    assert!(output.status.success(), "{command:?}\n{}", String::from_utf8_lossy(&output.stderr));
}
