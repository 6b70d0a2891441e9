//! Keeps the empty data folder of a database, because a copy costs a tenth of a new one.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

/// Makes `data` as `initialize` does, which runs only once for each installed `program`.
pub(super) fn copy_or_initialize(program: &Path, data: &Path, initialize: impl FnOnce()) {
    let template = template_of(program);
    if template.exists() {
        return copy(&template, data);
    }
    initialize();

    let templates = template.parent().expect("it is in a folder");
    std::fs::create_dir_all(templates).expect("the target folder is writable");
    let unfinished = TempDir::new_in(templates).expect("a temporary folder");
    let copied = unfinished.path().join("data");
    copy(data, &copied);
    // Another test can have been faster.
    let _ = std::fs::rename(copied, template);
}

fn template_of(program: &Path) -> PathBuf {
    let installed_at = program.metadata().and_then(|metadata| metadata.modified());
    let user = rustix::process::geteuid().as_raw();
    let mut hasher = DefaultHasher::new();
    (program, installed_at.expect("the program exists"), user).hash(&mut hasher);

    althing_testbed::profile_folder().join("empty-databases").join(format!("{:x}", hasher.finish()))
}

/// Keeps the owner, which is the server's account.
fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.expect("cp runs").success(), "cannot copy {}", from.display());
}
