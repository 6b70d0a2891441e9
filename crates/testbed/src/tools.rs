//! Finds external programs and reports skipped tests.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Finds the program `name` in `PATH` or `/usr/sbin`. If it is missing, reports `test` as skipped
/// and names the Debian `package` to install.
pub fn tool(test: &str, name: &str, package: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|folder| folder.join(name))
        .find(|file| file.is_file());
    if found.is_none() {
        skip(test, &format!("{name} is not installed (Debian: apt-get install {package})"));
    }
    found
}

/// Prints `SKIPPED: test: reason`, and appends that line to the file named by `ALTHING_SKIPPED`.
///
/// # Panics
/// Panics if the variable is set and the file cannot be written.
pub fn skip(test: &str, reason: &str) {
    let line = format!("SKIPPED: {test}: {reason}\n");
    eprint!("{line}");
    if let Some(path) = std::env::var_os("ALTHING_SKIPPED") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        let written = file.and_then(|mut file| file.write_all(line.as_bytes()));
        written.expect("the file in ALTHING_SKIPPED is writable");
    }
}

/// Returns the name of the running test binary without Cargo's hash suffix.
pub fn test_binary_name() -> String {
    let program = std::env::args().next().unwrap_or_default();
    let stem = Path::new(&program).file_stem().unwrap_or_default().to_string_lossy();
    stem.rsplit_once('-').map_or(&*stem, |(name, _)| name).to_owned()
}
