//! Keeps the command light. The time of a first build follows the size of its machine code.

use std::env::consts::{ARCH, OS};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::command::text_of;

/// The machine code of a release's command on x86-64 Linux, with librdkafka and OpenSSL.
const RECORDED_BYTES: u64 = 39_250_000;
/// The command may be a twentieth larger.
const LIMIT_BYTES: u64 = RECORDED_BYTES + RECORDED_BYTES / 20;

/// Prints the size of the machine code in the command of a release, and fails if it is too large.
pub(crate) fn check(command: &Path) -> Result<()> {
    if (ARCH, OS) != ("x86_64", "linux") {
        println!("no size of the command is recorded for {OS} on {ARCH}");
        return Ok(());
    }

    let bytes = machine_code_bytes(command)?;
    let found = format!("the command has {bytes} bytes of machine code");
    ensure!(
        bytes <= LIMIT_BYTES,
        "{found}, over a twentieth more than the recorded {RECORDED_BYTES}; look for code that is \
         compiled twice (see \"Weight\" in CONTRIBUTING.md), or record the size in {}",
        file!()
    );
    println!("{found}; the limit is {LIMIT_BYTES}");
    Ok(())
}

fn machine_code_bytes(program: &Path) -> Result<u64> {
    let sections = text_of(Command::new("size").args(["-A", "-d"]).arg(program))?;
    let row = sections.lines().find_map(|row| row.strip_prefix(".text "));
    let bytes = row.and_then(|row| row.split_whitespace().next()?.parse().ok());
    bytes.with_context(|| format!("{} has no section `.text`", program.display()))
}

#[cfg(all(test, target_arch = "x86_64", target_os = "linux"))]
mod tests {
    use std::fs;

    use super::*;
    use crate::command::run_quietly;

    /// Checks an object file with so much machine code, and some data.
    fn check_code_of(bytes: u64) -> Result<()> {
        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join("a.s"), format!(".data\n.space 99\n.text\n.space {bytes}\n"))?;
        run_quietly(Command::new("cc").args(["-c", "a.s"]).current_dir(&folder))?;
        check(&folder.path().join("a.o"))
    }

    #[test]
    fn only_machine_code_over_the_limit_fails() {
        check_code_of(LIMIT_BYTES).expect("it is at the limit");

        let error = check_code_of(LIMIT_BYTES + 1).expect_err("it is over the limit");
        assert!(error.to_string().contains("over a twentieth more"), "{error}");
    }
}
