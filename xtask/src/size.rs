//! Prints the sizes that each user pays for: the command's machine code, and the manual's words.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::command::text_of;
use crate::tidy;

/// Prints the size of the machine code in `command`, which comes from this kind of `build`. The
/// time of a first build follows that size.
pub(crate) fn print_of_command(command: &Path, build: &str) -> Result<()> {
    // On macOS, `size` is another program.
    if cfg!(target_os = "linux") {
        let bytes = machine_code_bytes(command)?;
        println!("the command of a {build} build has {bytes} bytes of machine code");
    }
    Ok(())
}

pub(crate) fn print_of_manual(root: &Path) -> Result<()> {
    println!("the manual has {} words", tidy::manual_words(root)?);
    Ok(())
}

fn machine_code_bytes(program: &Path) -> Result<u64> {
    let sections = text_of(Command::new("size").args(["-A", "-d"]).arg(program))?;
    let row = sections.lines().find_map(|row| row.strip_prefix(".text "));
    let bytes = row.and_then(|row| row.split_whitespace().next()?.parse().ok());
    bytes.with_context(|| format!("{} has no section `.text`", program.display()))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::fs;

    use super::*;
    use crate::command::run_quietly;

    #[test]
    fn data_is_not_machine_code() -> Result<()> {
        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join("a.s"), ".data\n.space 99\n.text\n.space 4096\n")?;
        run_quietly(Command::new("cc").args(["-c", "a.s"]).current_dir(&folder))?;

        assert_eq!(machine_code_bytes(&folder.path().join("a.o"))?, 4096);
        Ok(())
    }
}
