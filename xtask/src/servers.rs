//! Installs the servers that Debian 12 lacks for the tests, in the target folder.
//!
//! They are not installed on the system, where the tests expect Debian's older etcd.
//! `crates/testbed/src/tools.rs` finds them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::command::{find_in_path, succeeds_quietly, target_dir};

/// The packages of Debian 13, as paths in its pool, and their SHA-256 checksums.
const ETCD_PACKAGES: [(&str, &str); 2] = [
    (
        "e/etcd/etcd-server_3.5.16-4_amd64.deb",
        "0875921bb0d023f2af9b8e15cdfbe417a03e65731345fb832c40f9c2dd72967b",
    ),
    (
        "e/etcd/etcd-client_3.5.16-4_amd64.deb",
        "7eb67e305ba2ce523a5a0b29bf88750ded3f724769c7111a83382b7909f9977b",
    ),
];
const NATS_PACKAGES: [(&str, &str); 1] = [(
    "n/nats-server/nats-server_2.10.27-1+b2_amd64.deb",
    "6d913ac987b78734c08537c2adeb1526cf735f216173a9170d94b185fcfe6f8a",
)];
/// Packages from conda-forge.
const KUBERNETES_PACKAGES: [&str; 2] = ["kubernetes-server=1.34", "kubernetes-client=1.34"];
const MYSQL_PACKAGES: [&str; 1] = ["mysql-server=9.6"];
const RABBITMQ_PACKAGES: [&str; 1] = ["rabbitmq-server=4.2"];
const VALKEY_PACKAGES: [&str; 1] = ["valkey-server=9.1"];
/// A current NATS replicates its deliveries, unlike 2.10. Debian and conda-forge have none.
const NATS_MODULE: &str = "github.com/nats-io/nats-server/v2@v2.15.1";
/// Each program of a current etcd, and its module.
const ETCD_MODULES: [(&str, &str); 3] = [
    ("etcd", "go.etcd.io/etcd/server/v3"),
    ("etcdctl", "go.etcd.io/etcd/etcdctl/v3"),
    ("etcdutl", "go.etcd.io/etcd/etcdutl/v3"),
];
const ETCD_3_6_VERSION: &str = "v3.6.17";
const ETCD_3_7_VERSION: &str = "v3.7.4";
/// The broker, its command-line clients and their logger, from Maven Central.
const KAFKA_ARTIFACTS: [&str; 3] = [
    "org.apache.kafka:kafka_2.13:4.4.0",
    "org.apache.kafka:kafka-tools:4.4.0",
    "org.slf4j:slf4j-simple:1.7.36",
];
/// etcd's Java client.
const JETCD_ARTIFACTS: [&str; 1] = ["io.etcd:jetcd-core:0.8.7"];
const MAVEN_GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies";

/// Part of the skip reason of tests that need these programs. It is allowed even with `--no-skip`,
/// because no code change can fix an unreachable registry.
pub(crate) const SKIP_REASON: &str = "is not in the target folder";

/// Installs the programs that are missing, unless an environment variable names another copy.
/// Prints a message if an installation fails.
pub(crate) fn install(root: &Path) -> Result<()> {
    let folder = target_dir(root).join("servers");
    debian_programs(root, "ALTHING_ETCD_3_5", "etcd-3.5", &ETCD_PACKAGES)?;
    etcd_from_go(root, "ALTHING_ETCD_3_6", "etcd-3.6", ETCD_3_6_VERSION)?;
    install_current_etcd(root)?;
    debian_programs(root, "ALTHING_NATS", "nats", &NATS_PACKAGES)?;
    for (variable, name, packages) in [
        ("ALTHING_KUBERNETES", "kubernetes", &KUBERNETES_PACKAGES[..]),
        ("ALTHING_MYSQL", "mysql", &MYSQL_PACKAGES),
        ("ALTHING_RABBITMQ", "rabbitmq", &RABBITMQ_PACKAGES),
        ("ALTHING_VALKEY", "valkey", &VALKEY_PACKAGES),
    ] {
        if std::env::var_os(variable).is_none() {
            install_once(&folder.join(name), packages, |it| install_from_conda(it, packages))?;
        }
    }
    if std::env::var_os("ALTHING_NATS_CURRENT").is_none() {
        let install = |folder: &Path| install_with_go(folder, NATS_MODULE);
        install_once(&folder.join("nats-current"), &[NATS_MODULE], install)?;
    }
    for (variable, name, artifacts) in [
        ("ALTHING_KAFKA", "kafka", &KAFKA_ARTIFACTS[..]),
        ("ALTHING_JETCD", "jetcd", &JETCD_ARTIFACTS),
    ] {
        if std::env::var_os(variable).is_none() {
            install_once(&folder.join(name), artifacts, |it| install_with_maven(it, artifacts))?;
        }
    }
    Ok(())
}

/// Like [`install`], but only for etcd 3.7. Returns the folder of its programs.
pub(crate) fn install_current_etcd(root: &Path) -> Result<PathBuf> {
    etcd_from_go(root, "ALTHING_ETCD_3_7", "etcd-3.7", ETCD_3_7_VERSION)
}

fn etcd_from_go(root: &Path, variable: &str, name: &str, version: &str) -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os(variable) {
        return Ok(folder.into());
    }
    let folder = target_dir(root).join("servers").join(name);
    install_once(&folder, &[&format!("etcd {version}")], |it| build_etcd(it, version))?;
    Ok(folder.join("bin"))
}

fn debian_programs(
    root: &Path,
    variable: &str,
    name: &str,
    packages: &[(&str, &str)],
) -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os(variable) {
        return Ok(folder.into());
    }
    let folder = target_dir(root).join("servers").join(name);
    let files: Vec<&str> = packages.iter().map(|(file, _)| *file).collect();
    install_once(&folder, &files, |it| install_from_debian(it, packages))?;
    Ok(folder.join("usr/bin"))
}

/// Calls `install` unless `folder` already holds exactly `packages`. Returns whether it does
/// afterwards.
pub(crate) fn install_once(
    folder: &Path,
    packages: &[&str],
    install: impl FnOnce(&Path) -> Result<(), String>,
) -> Result<bool> {
    let complete = folder.join("complete");
    let wanted = packages.join(", ");
    if fs::read_to_string(&complete).is_ok_and(|present| present == wanted) {
        return Ok(true);
    }
    if folder.exists() {
        fs::remove_dir_all(folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    println!("installing {wanted}");
    match install(folder) {
        Ok(()) => fs::write(&complete, wanted)
            .with_context(|| format!("cannot write {}", complete.display()))?,
        Err(reason) => println!("cannot install {wanted}: {reason}"),
    }
    Ok(complete.exists())
}

fn install_from_debian(folder: &Path, packages: &[(&str, &str)]) -> Result<(), String> {
    if !cfg!(target_arch = "x86_64") {
        return Err("the packages are for x86-64".to_owned());
    }
    let mirror = debian_mirror().ok_or("apt has no package list of a Debian mirror")?;
    fs::create_dir_all(folder).map_err(|error| error.to_string())?;
    for (file, checksum) in packages {
        let package = folder.join("package.deb");
        // apt's downloader uses apt's proxy and credentials, and verifies the checksum.
        let mut download = Command::new("/usr/lib/apt/apt-helper");
        download.args(["-o", "APT::Sandbox::User=root", "download-file"]);
        download.arg(format!("{mirror}/pool/main/{file}")).arg(&package);
        if !succeeds_quietly(download.arg(format!("SHA256:{checksum}"))) {
            return Err(format!("the download of {file} failed"));
        }
        if !succeeds_quietly(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(folder)) {
            return Err(format!("dpkg-deb cannot unpack {file}"));
        }
        fs::remove_file(&package).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Returns the URL of apt's main Debian archive. Its pool holds the packages of all releases.
fn debian_mirror() -> Option<String> {
    let listed = || {
        let mut apt = Command::new("apt-get");
        apt.args(["indextargets", "--format", "$(REPO_URI)", "Label: Debian"]);
        let urls = String::from_utf8(apt.output().ok()?.stdout).ok()?;
        Some(urls.lines().next()?.trim_end_matches('/').to_owned())
    };
    // A fresh container has no package lists.
    listed().or_else(|| {
        succeeds_quietly(Command::new("apt-get").args(["update", "--quiet"])).then(listed)?
    })
}

pub(crate) fn install_from_conda(folder: &Path, packages: &[&str]) -> Result<(), String> {
    let mut create = Command::new(find_in_path("micromamba").ok_or("micromamba is not in PATH")?);
    create.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]);
    create.arg("--prefix").arg(folder).args(packages);
    if succeeds_quietly(&mut create) { Ok(()) } else { Err("micromamba failed".to_owned()) }
}

/// `go install` refuses etcd's modules for their `replace` lines, so an empty module needs them.
fn build_etcd(folder: &Path, version: &str) -> Result<(), String> {
    fs::create_dir_all(folder).map_err(|error| error.to_string())?;
    let go = |arguments: &str| {
        let mut go = Command::new("go");
        go.args(arguments.split(' ')).current_dir(folder).env("CGO_ENABLED", "0");
        succeeds_quietly(&mut go).then_some(()).ok_or_else(|| format!("`go {arguments}` failed"))
    };
    go("mod init etcd")?;
    let modules = ETCD_MODULES.map(|it| format!("{}@{version}", it.1));
    go(&format!("get {}", modules.join(" ")))?;
    let build = |(name, module)| go(&format!("build -buildvcs=false -o bin/{name} {module}"));
    ETCD_MODULES.into_iter().try_for_each(build)
}

fn install_with_go(folder: &Path, module: &str) -> Result<(), String> {
    let mut install = Command::new(find_in_path("go").ok_or("go is not in PATH")?);
    let programs = std::path::absolute(folder.join("bin")).map_err(|error| error.to_string())?;
    install.args(["install", module]).env("GOBIN", programs).env("CGO_ENABLED", "0");
    if succeeds_quietly(&mut install) { Ok(()) } else { Err("go install failed".to_owned()) }
}

/// Puts the jars of `artifacts` and of their dependencies into `libs`, without versions.
fn install_with_maven(folder: &Path, artifacts: &[&str]) -> Result<(), String> {
    let mut copy = Command::new(find_in_path("mvn").ok_or("mvn is not in PATH")?);
    let element = |artifact: &str| -> String {
        let parts = ["groupId", "artifactId", "version"].into_iter().zip(artifact.split(':'));
        parts.map(|(name, value)| format!("<{name}>{value}</{name}>")).collect()
    };
    let dependencies: String =
        artifacts.iter().map(|it| format!("<dependency>{}</dependency>", element(it))).collect();
    let project = format!(
        "<project><modelVersion>4.0.0</modelVersion>{}<dependencies>{dependencies}</dependencies>\
         </project>",
        element("althing:servers:0")
    );
    let written =
        fs::create_dir_all(folder).and_then(|()| fs::write(folder.join("pom.xml"), project));
    written.map_err(|error| error.to_string())?;
    copy.current_dir(folder).args(["--batch-mode", "--quiet", MAVEN_GOAL]);
    copy.args(["-DoutputDirectory=libs", "-Dmdep.stripVersion=true"]);
    if succeeds_quietly(&mut copy) { Ok(()) } else { Err("mvn failed".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_is_repeated_only_after_a_failure_or_a_change_of_version() {
        let parent = tempfile::tempdir().expect("a temporary folder");
        let folder = parent.path().join("program");
        let installs = |package: &str, result: Result<(), String>| {
            let mut is_called = false;
            let install = |folder: &Path| {
                is_called = true;
                fs::create_dir(folder).expect("the former installation is removed");
                result
            };
            install_once(&folder, &[package], install).expect("the folder is writable");
            is_called
        };
        assert!(installs("one", Err("unreachable".to_owned())));
        assert!(installs("one", Ok(())));
        assert!(!installs("one", Ok(())));
        assert!(installs("two", Ok(())));
    }
}
