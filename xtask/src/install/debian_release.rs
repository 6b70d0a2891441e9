//! Unpacks packages of another release of Debian into a folder, with their libraries.
//!
//! It needs no root, runs no script of a package, and does not change the system.

use std::env::consts::ARCH;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{apt, install_once, write_script};
use crate::command::run_quietly;

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// Starts the program beside it with the loader and the libraries of its own release. It would not
/// run with an older glibc.
const LAUNCHER: &str = r#"self=$(/bin/readlink -f "$0")
root=${self%/usr/*}
for loader in "$root"/usr/lib/TRIPLET/ld-linux* "$root"/lib/TRIPLET/ld-linux*; do
    [ -e "$loader" ] && break
done
exec "$loader" --library-path "$root/usr/lib/TRIPLET:$root/lib/TRIPLET" "$self.real" "$@""#;

/// The programs are in `bin` of `folder` afterwards.
pub(super) fn unpack(folder: &Path, release: &str, packages: &[&str]) -> Result<()> {
    install_once(folder, &[&format!("{} of Debian {release}", packages.join(", "))], || {
        let downloads = tempfile::tempdir()?;
        download(downloads.path(), release, packages)?;
        fs::create_dir_all(folder.join("bin"))?;
        for entry in downloads.path().join("archives").read_dir()? {
            let package = entry?.path();
            if package.extension().is_some_and(|extension| extension == "deb") {
                let mut extract = Command::new("dpkg-deb");
                run_quietly(extract.arg("--extract").arg(package).arg(folder.join("root")))?;
            }
        }
        ["root/usr/bin", "root/usr/sbin"].iter().try_for_each(|inner| link_programs(folder, inner))
    })
}

/// Downloads as for an empty system. apt checks the signatures, and uses its proxy and credentials.
fn download(state: &Path, release: &str, packages: &[&str]) -> Result<()> {
    let source = format!("deb [signed-by={KEYRING}] {} {release} main\n", apt::mirror()?);
    fs::write(state.join("sources.list"), source)?;
    fs::write(state.join("status"), "")?;
    fs::create_dir_all(state.join("lists/partial"))?;
    fs::create_dir_all(state.join("archives/partial"))?;
    let settings = state.join("apt.conf");
    let state = state.display();
    let text = format!(
        "Dir::State \"{state}\"; Dir::State::status \"{state}/status\"; Dir::Cache \"{state}\";
         Dir::Etc::sourcelist \"{state}/sources.list\"; Dir::Etc::sourceparts \"-\";
         APT::Sandbox::User root; APT::Install-Recommends false;\n#clear APT::Update;\n"
    );
    fs::write(&settings, text)?;
    let apt = |words: &[&str]| {
        run_quietly(Command::new("apt-get").arg("--config-file").arg(&settings).args(words))
    };
    apt(&["update", "--error-on=any"])?;
    apt(&[&["install", "--yes", "--download-only"], packages].concat())
}

/// The launcher takes the place of a program, because the scripts of its package look there.
fn link_programs(folder: &Path, inner: &str) -> Result<()> {
    let launcher = LAUNCHER.replace("TRIPLET", &format!("{ARCH}-linux-gnu"));
    for entry in Vec::from_iter(folder.join(inner).read_dir().into_iter().flatten()) {
        let entry = entry?;
        if !entry.file_type()?.is_file() {
            continue;
        }
        let file = entry.path();
        if fs::read(&file)?.starts_with(b"\x7fELF") {
            fs::rename(&file, file.with_added_extension("real"))?;
            write_script(&file, &launcher)?;
        }
        let name = entry.file_name();
        symlink(Path::new("..").join(inner).join(&name), folder.join("bin").join(name))?;
    }
    Ok(())
}
