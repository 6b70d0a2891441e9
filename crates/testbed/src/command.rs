//! Keeps the variables of the caller away from the programs that a test starts.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

/// The variables that change the colour and the width of a program's output.
const APPEARANCE: [&str; 5] = ["CLICOLOR", "CLICOLOR_FORCE", "COLUMNS", "FORCE_COLOR", "NO_COLOR"];

/// Returns a command for `program` without the caller's settings for Althing and etcd, which can
/// name a real store, and for the terminal. `ALTHING_TEST_CONSENSUS` selects the protocol for a
/// whole test run.
///
/// # Panics
/// A shell would misread the path of the temporary folder. Tests write such paths into shell lines,
/// which would then change other files.
pub fn clean_command(program: impl AsRef<OsStr>) -> Command {
    require_plain_path(&std::env::temp_dir());

    let mut command = Command::new(program);
    for name in APPEARANCE {
        command.env_remove(name);
    }
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["ALTHING_", "ETCD_", "ETCDCTL_"].iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.env("ALTHING_ENGINES_FILE", "/dev/null");
    if let Some(protocol) = std::env::var_os("ALTHING_TEST_CONSENSUS") {
        command.env("ALTHING_CONSENSUS", protocol);
    }
    command
}

fn require_plain_path(temporary: &Path) {
    let is_plain = |character: char| character.is_alphanumeric() || "/._-+".contains(character);
    assert!(
        temporary.to_string_lossy().chars().all(is_plain),
        "the tests need a temporary folder with only letters, digits and /._-+ in its path, not \
         {temporary:?}; run them with TMPDIR=/tmp"
    );
}

/// Removes the variables that cargo sets for this program. Some build scripts track them, so
/// passing them on would cause needless rebuilds.
pub fn without_package_variables(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&*name);
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic = "run them with TMPDIR=/tmp"]
    fn a_temporary_folder_with_a_space_is_refused() {
        require_plain_path(Path::new("/home/a b/tmp"));
    }
}
