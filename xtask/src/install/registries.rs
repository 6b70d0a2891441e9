//! Installs packages of conda-forge, PyPI, npm, Go and Maven Central into a folder, once.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::install_once;
use crate::command::{run_quietly, text_of};

const MAVEN_GOAL: &str =
    "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";

pub(crate) fn from_conda(folder: &Path, packages: &[&str]) -> Result<()> {
    let mut create = Command::new("micromamba");
    create.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]);
    install_once(folder, packages, || {
        run_quietly(create.arg("--prefix").arg(folder).args(packages))
    })
}

/// Makes `folder` a virtual environment.
pub(crate) fn from_pypi(folder: &Path, packages: &[&str]) -> Result<()> {
    from_pypi_with("python3", folder, packages)
}

pub(crate) fn from_pypi_with(python: &str, folder: &Path, packages: &[&str]) -> Result<()> {
    let version = text_of(Command::new(python).arg("--version"))?;
    install_once(folder, &[&[version.trim()], packages].concat(), || {
        run_quietly(Command::new(python).args(["-m", "venv"]).arg(folder))?;
        let mut pip = Command::new(folder.join("bin/pip"));
        run_quietly(pip.args(["install", "--quiet", "--disable-pip-version-check"]).args(packages))
    })
}

pub(crate) fn from_npm(folder: &Path, packages: &[&str]) -> Result<()> {
    install_once(folder, packages, || {
        fs::create_dir_all(folder)?;
        let mut npm = Command::new("npm");
        npm.args(["install", "--no-audit", "--no-fund", "--loglevel=error", "--prefix"]);
        run_quietly(npm.arg(folder).args(packages))
    })
}

/// `go install` refuses etcd's modules for their `replace` lines, so an empty module needs them.
pub(super) fn from_go(folder: &Path, version: &str, programs: &[(&str, &str)]) -> Result<()> {
    let go = |arguments: &str| {
        let mut go = Command::new("go");
        run_quietly(go.args(arguments.split(' ')).current_dir(folder).env("CGO_ENABLED", "0"))
    };
    install_once(folder, &[&format!("{} {version}", programs[0].0)], || {
        fs::create_dir_all(folder)?;
        go("mod init servers")?;
        let modules = programs.iter().map(|(_, module)| format!("{module}@{version}"));
        go(&format!("get {}", Vec::from_iter(modules).join(" ")))?;
        for (name, module) in programs {
            go(&format!("build -buildvcs=false -o bin/{name} {module}"))?;
        }
        Ok(())
    })
}

/// Puts the jars of `artifacts` and of their dependencies into `libs`, without versions.
/// It leaves out an artifact that ends with `:test`.
pub(super) fn from_maven(folder: &Path, artifacts: &[&str]) -> Result<()> {
    let element = |artifact: &str| -> String {
        let parts =
            ["groupId", "artifactId", "version", "scope"].into_iter().zip(artifact.split(':'));
        parts.map(|(name, value)| format!("<{name}>{value}</{name}>")).collect()
    };
    let dependency = |artifact: &&str| format!("<dependency>{}</dependency>", element(artifact));
    let dependencies: String = artifacts.iter().map(dependency).collect();
    let project = format!(
        "<project><modelVersion>4.0.0</modelVersion>{}<dependencies>{dependencies}</dependencies>\
         </project>",
        element("althing:servers:0")
    );
    install_once(folder, artifacts, || {
        fs::create_dir_all(folder)?;
        fs::write(folder.join("pom.xml"), project)?;
        let mut copy = Command::new("mvn");
        copy.current_dir(folder).args(["--batch-mode", "--quiet", MAVEN_GOAL]);
        copy.arg("-DincludeScope=runtime");
        run_quietly(copy.args(["-DoutputDirectory=libs", "-Dmdep.stripVersion=true"]))
    })
}
