//! Release packages: a tar archive and a Debian package with the binary, man pages, completions,
//! systemd unit, alerts and dashboard.

use std::env::consts::{ARCH, OS};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::command::{bytes_of, succeeds, target_dir, text_of};
use crate::python::{GLIBC, build_portable_command};
use crate::{notices, size};

/// The package version, equal to the workspace version.
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Post-install script. It creates the service user and does not start the service.
const POSTINST: &str = "\
#!/bin/sh
set -e
if ! getent passwd althing > /dev/null; then
    useradd --system --user-group --home-dir /var/lib/althing --shell /usr/sbin/nologin althing
fi
install -d -m 0700 -o althing -g althing /var/lib/althing
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
fi
";

/// Pre-removal script. It stops and disables the service.
const PRERM: &str = "\
#!/bin/sh
set -e
if [ -d /run/systemd/system ] && [ \"$1\" = remove ]; then
    systemctl disable --now althing.service || true
fi
";

/// Builds the binary and writes the packages to `packages` in cargo's target folder.
pub(crate) fn run(root: &Path) -> Result<bool> {
    let program = build_portable_command(root)?;
    size::print_of_command(&program, "release")?;

    for made in build_packages(root, &program, &target_dir(root).join("packages"))? {
        println!("{}", made.display());
    }
    Ok(true)
}

/// Packs `program` into an archive, and into a Debian package if `dpkg-deb` is installed.
fn build_packages(root: &Path, program: &Path, dist: &Path) -> Result<Vec<PathBuf>> {
    if dist.exists() {
        fs::remove_dir_all(dist).context("cannot remove the previous packages")?;
    }
    let tree = dist.join(format!("althing-{VERSION}"));
    stage_files(root, program, &tree)?;
    let mut made = vec![build_tarball(&tree, dist)?];
    if OS == "linux" && crate::command::find_in_path("dpkg-deb").is_some() {
        made.push(build_deb(&tree, dist)?);
    } else {
        println!("no Debian package: that needs Linux with dpkg-deb");
    }
    fs::remove_dir_all(&tree).context("cannot remove the staging folder")?;
    Ok(made)
}

/// Copies every file to its install path under `tree`.
fn stage_files(root: &Path, program: &Path, tree: &Path) -> Result<()> {
    copy(program, &tree.join("usr/bin/althing"), 0o755)?;
    let copyright = format!("Althing: {}\n\n{}", env!("CARGO_PKG_LICENSE"), notices::text(root)?);
    let ops = root.join("ops");
    for (from, to) in [
        (ops.join("althing.service"), "usr/lib/systemd/system/althing.service"),
        (ops.join("althing.toml"), "etc/althing/althing.toml"),
        (ops.join("althing.logrotate"), "etc/logrotate.d/althing"),
        (ops.join("althing.sysusers"), "usr/lib/sysusers.d/althing.conf"),
        (ops.join("alerts.yml"), "usr/share/althing/alerts.yml"),
        (ops.join("work-alerts.yml"), "usr/share/althing/work-alerts.yml"),
        (ops.join("work-grafana.json"), "usr/share/althing/work-grafana.json"),
        (ops.join("grafana.json"), "usr/share/althing/grafana.json"),
        (ops.join("compose.yaml"), "usr/share/althing/compose.yaml"),
        (root.join("README.md"), "usr/share/doc/althing/README.md"),
        (root.join("README.zh-CN.md"), "usr/share/doc/althing/README.zh-CN.md"),
        (root.join("CHANGELOG.md"), "usr/share/doc/althing/CHANGELOG.md"),
        (root.join("LICENSE-APACHE"), "usr/share/doc/althing/LICENSE-APACHE"),
        (root.join("LICENSE-MIT"), "usr/share/doc/althing/LICENSE-MIT"),
    ] {
        copy(&from, &tree.join(to), 0o644)?;
    }
    write(&tree.join("usr/share/doc/althing/copyright"), copyright.as_bytes(), 0o644)?;
    // The alert rules link to the runbook, and that to the other pages.
    let mut docs = Command::new("cp");
    docs.arg("-R").arg(root.join("docs")).arg(tree.join("usr/share/doc/althing"));
    ensure!(succeeds(&mut docs)?, "cannot copy the manual");
    let mut chart = Command::new("cp");
    chart.arg("-R").arg(ops.join("chart")).arg(tree.join("usr/share/althing"));
    ensure!(succeeds(&mut chart)?, "cannot copy the chart");
    let manual = tree.join("usr/share/man/man1");
    fs::create_dir_all(&manual)?;
    ensure!(
        succeeds(Command::new(program).arg("manual").arg(&manual))?,
        "cannot generate the man pages"
    );
    for (shell, to) in [
        ("bash", "usr/share/bash-completion/completions/althing"),
        ("zsh", "usr/share/zsh/vendor-completions/_althing"),
        ("fish", "usr/share/fish/vendor_completions.d/althing.fish"),
    ] {
        let script = bytes_of(Command::new(program).args(["completions", shell]))?;
        write(&tree.join(to), &script, 0o644)?;
    }
    Ok(())
}

fn build_tarball(tree: &Path, dist: &Path) -> Result<PathBuf> {
    let system = if OS == "macos" { "macos-" } else { "" };
    let file = dist.join(format!("althing-{VERSION}-{system}{ARCH}.tar.gz"));
    let folder = tree.strip_prefix(dist)?;
    let mut tar = Command::new(if OS == "macos" { "/usr/bin/tar" } else { "tar" });
    tar.args(["--create", "--gzip"]);
    if OS == "macos" {
        // Apple's tar would add the extended attributes of each file, also as a second file.
        tar.env("COPYFILE_DISABLE", "1").args(["--uid=0", "--gid=0", "--no-xattrs"]);
    } else {
        tar.args(["--owner=0", "--group=0", "--sort=name"]);
    }
    tar.arg("--file");
    ensure!(succeeds(tar.arg(&file).arg("--directory").arg(dist).arg(folder))?, "tar failed");
    Ok(file)
}

fn build_deb(tree: &Path, dist: &Path) -> Result<PathBuf> {
    let architecture = text_of(Command::new("dpkg").arg("--print-architecture"))?;
    let architecture = architecture.trim();
    let control = format!(
        "Package: althing\nVersion: {VERSION}\nArchitecture: {architecture}\n\
         Maintainer: The Althing developers <althing@localhost>\n\
         Section: database\nPriority: optional\n\
         Depends: ca-certificates, libc6 (>= 2.{GLIBC}), passwd\n\
         Description: replicated store with the API of etcd\n \
         A store of keys with watches, leases, locks and elections, replicated by Raft,\n \
         for the clients of etcd v3.\n"
    );
    let about = tree.join("DEBIAN");
    write(&about.join("control"), control.as_bytes(), 0o644)?;
    write(
        &about.join("conffiles"),
        b"/etc/althing/althing.toml\n/etc/logrotate.d/althing\n",
        0o644,
    )?;
    write(&about.join("postinst"), POSTINST.as_bytes(), 0o755)?;
    write(&about.join("prerm"), PRERM.as_bytes(), 0o755)?;
    let file = dist.join(format!("althing_{VERSION}_{architecture}.deb"));
    let mut build = Command::new("dpkg-deb");
    // Ubuntu would choose zstd, which Debian reads only since version 12.
    build.arg("-Zxz");
    build.args(["--root-owner-group", "--build"]).arg(tree).arg(&file).stdout(Stdio::null());
    ensure!(succeeds(&mut build)?, "dpkg-deb failed");
    Ok(file)
}

fn copy(from: &Path, to: &Path, mode: u32) -> Result<()> {
    let bytes = fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
    write(to, &bytes, mode)
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let folder = path.parent().context("the path has no parent folder")?;
    fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stand-in for the binary, because this test checks only the file layout.
    const PROGRAM: &str = "#!/bin/sh\nif [ \"$1\" = manual ]; then echo page > \"$2/althing.1\"\n\
                           else echo \"completions for $2\"; fi\n";

    #[test]
    fn the_archive_and_the_package_hold_what_a_node_needs() {
        let root = &crate::root();
        let name = format!("althing-dist-{}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        let program = folder.join("althing");
        write(&program, PROGRAM.as_bytes(), 0o755).expect("writable");
        let made = build_packages(root, &program, &folder.join("dist")).expect("packing succeeds");
        let list = |file: &Path| {
            let mut command = match file.extension().and_then(|it| it.to_str()) {
                Some("deb") => Command::new("dpkg-deb"),
                _ => Command::new("tar"),
            };
            let flag = if command.get_program() == "tar" { "-tzf" } else { "--contents" };
            let output = command.arg(flag).arg(file).output().expect("the package can be listed");
            String::from_utf8(output.stdout).expect("names are text")
        };
        for file in &made {
            let contents = list(file);
            for expected in [
                "/usr/bin/althing",
                "/usr/lib/systemd/system/althing.service",
                "/etc/althing/althing.toml",
                "/usr/share/man/man1/althing.1",
                "/usr/share/zsh/vendor-completions/_althing",
                "/usr/share/althing/alerts.yml",
                "/usr/share/doc/althing/docs/runbook/server.md",
                "/usr/share/doc/althing/copyright",
            ] {
                assert!(contents.contains(expected), "{}: {contents}", file.display());
            }
        }
        assert!(list(&made[0]).lines().all(|it| it.starts_with("althing-")), "it has one folder");
        let notices = notices::text(root).expect("cargo works");
        for expected in ["Mozilla Public License", "Magnus Edenhill", "openssl-src v"] {
            assert!(notices.contains(expected), "the notices lack {expected}");
        }
        fs::remove_dir_all(folder).expect("the test folder can be removed");
    }
}
