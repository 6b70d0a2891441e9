//! Installs what tests need, from the sources in `crates/testbed/src/needs/catalog.rs`.

mod apt;
mod debian_release;
mod other_builds;
mod registries;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use althing_testbed::need;
use althing_testbed::needs::{Need, Source};
use anyhow::{Context as _, Result, bail, ensure};

pub(crate) use registries::{from_conda, from_npm, from_pypi, from_pypi_with};

use crate::command::target_dir;
use crate::lab;

/// Provides each need at most once, and remembers why one is missing.
pub(crate) struct Installer<'a> {
    root: &'a Path,
    results: BTreeMap<&'static str, Result<(), String>>,
}

impl<'a> Installer<'a> {
    pub(crate) const fn new(root: &'a Path) -> Self {
        Self { root, results: BTreeMap::new() }
    }

    /// Installs all that it can of these needs.
    pub(crate) fn provide_all(&mut self, needs: &[&'static Need]) {
        // One run of apt is much faster than many.
        let packages = needs.iter().flat_map(|need| match need.source {
            Source::System(packages) if self.is_untried(need) => packages,
            _ => &[],
        });
        // A failure comes again for the need that causes it.
        let _ = apt::install(&Vec::from_iter(packages.copied()));
        for need in needs {
            let _ = self.provide(need);
        }
    }

    /// Installs a need unless it is there. The error says why it is missing.
    pub(crate) fn provide(&mut self, need: &'static Need) -> Result<(), String> {
        if !self.results.contains_key(need.name) {
            let result = self.install(need).map_err(|error| format!("{}: {error:#}", need.name));
            self.results.insert(need.name, result);
        }
        self.results[need.name].clone()
    }

    /// Returns the folder with the programs of an installed need.
    pub(crate) fn folder_of(&self, need: &Need) -> Option<PathBuf> {
        let file = need.find_in(&target_dir(self.root), need.file)?;
        file.parent().map(Path::to_owned)
    }

    fn is_untried(&self, need: &Need) -> bool {
        !self.results.contains_key(need.name) && self.folder_of(need).is_none()
    }

    fn install(&mut self, wanted: &Need) -> Result<()> {
        for base in wanted.runs_on {
            self.provide(need(base)).map_err(anyhow::Error::msg)?;
        }
        let variable = wanted.variable();
        match wanted.source {
            Source::Run => {}
            Source::Machine(has_it) => ensure!(has_it(), "this machine or user lacks it"),
            _ if let Some(folder) = std::env::var_os(&variable) => {
                ensure!(Path::new(&folder).is_dir(), "{variable} names no folder");
            }
            _ => {
                self.fetch(wanted)?;
                let file = wanted.file;
                let is_there = self.folder_of(wanted).is_some();
                ensure!(is_there, "{file} is not found; install it, or set {variable}");
            }
        }
        Ok(())
    }

    fn fetch(&mut self, wanted: &Need) -> Result<()> {
        let folder = &wanted.folder_in(&target_dir(self.root));
        match wanted.source {
            Source::System(_) if self.folder_of(wanted).is_some() => Ok(()),
            Source::System(packages) => apt::install(packages),
            Source::Debian(release, packages) => debian_release::unpack(folder, release, packages),
            Source::Conda(packages) => from_conda(folder, packages),
            Source::Go(version, modules) => registries::from_go(folder, version, modules),
            Source::Maven(artifacts) => {
                self.provide(need("mvn")).map_err(anyhow::Error::msg)?;
                registries::from_maven(folder, artifacts)
            }
            Source::PyPi(packages) => from_pypi(folder, packages),
            Source::Npm(packages) => from_npm(folder, packages),
            Source::Release(commit) => other_builds::release(self.root, commit, folder),
            Source::PlantedCommand => other_builds::planted(self.root, folder),
            Source::Lab => lab::build(self.root).map(drop),
            _ => bail!("nothing installs its source"),
        }
    }
}

/// Calls `install`, unless `folder` already holds exactly these `packages`.
pub(crate) fn install_once(
    folder: &Path,
    packages: &[&str],
    install: impl FnOnce() -> Result<()>,
) -> Result<()> {
    // The checks install their tools beside the tests.
    fs::create_dir_all(folder.parent().context("the folder has no parent")?)?;
    let lock = fs::File::create(folder.with_added_extension("lock"))?;
    lock.lock()?;
    let complete = folder.join("complete");
    let wanted = packages.join(", ");
    if fs::read_to_string(&complete).is_ok_and(|present| present == wanted) {
        return Ok(());
    }
    if folder.exists() {
        fs::remove_dir_all(folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    println!("installing {wanted} in {}", folder.display());
    install()?;
    fs::write(&complete, wanted).with_context(|| format!("cannot write {}", complete.display()))
}

fn write_script(file: &Path, script: &str) -> Result<()> {
    fs::write(file, format!("#!/bin/sh\n{script}\n"))?;
    Ok(fs::set_permissions(file, fs::Permissions::from_mode(0o755))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_installation_is_repeated_only_after_a_failure_or_a_change_of_version() {
        let parent = tempfile::tempdir().expect("a temporary folder");
        let folder = parent.path().join("program");
        let installs = |package: &str, succeeds: bool| {
            let mut is_called = false;
            let result = install_once(&folder, &[package], || {
                is_called = true;
                fs::create_dir(&folder).expect("the former installation is removed");
                succeeds.then_some(()).context("unreachable")
            });
            assert_eq!(result.is_ok(), succeeds);
            is_called
        };
        assert!(installs("one", false));
        assert!(installs("one", true));
        assert!(!installs("one", true));
        assert!(installs("two", true));
    }
}
