//! What a test needs beyond Rust: another program, a right, or the time of a soak.
//!
//! Such a test is marked `#[ignore = "needs postgres, pgbouncer"]`, with names of the catalog.
//! `cargo test` does not compile it. `cargo xtask test` reads that reason, installs what it names,
//! and lets the test find nothing else.

mod catalog;

use std::path::{Path, PathBuf};

pub use catalog::{EVERYDAY, IN_A_SOAK};

/// The variable in which the runner lists the needs that the running test declares.
pub const DECLARED_VARIABLE: &str = "ALTHING_TEST_NEEDS";

/// One entry of the catalog.
#[derive(Debug)]
#[non_exhaustive]
pub struct Need {
    /// The name in a test's reason.
    pub name: &'static str,
    /// The file that shows that it is installed. It is empty if there is nothing to install.
    pub file: &'static str,
    /// Where it comes from.
    pub source: Source,
    /// The needs without which it does not run.
    pub runs_on: &'static [&'static str],
}

/// Where a need comes from. Only Debian's packages are installed outside of the target folder.
#[derive(Debug)]
#[non_exhaustive]
pub enum Source {
    /// A program of the system, with its packages on Debian.
    System(&'static [&'static str]),
    /// Another release of Debian, and packages of it.
    Debian(&'static str, &'static [&'static str]),
    /// Packages of conda-forge.
    Conda(&'static [&'static str]),
    /// A version, and programs with their Go modules.
    Go(&'static str, &'static [(&'static str, &'static str)]),
    /// Artifacts of Maven Central.
    Maven(&'static [&'static str]),
    /// Packages of PyPI.
    PyPi(&'static [&'static str]),
    /// Packages of npm.
    Npm(&'static [&'static str]),
    /// The command of a released commit.
    Release(&'static str),
    /// The command with its planted bugs.
    PlantedCommand,
    /// The page of the lab.
    Lab,
    /// A property of the machine, with the function that checks it.
    Machine(fn() -> bool),
    /// A kind of run, which the runner provides.
    Run,
}

/// Returns the entry of the catalog with this name.
///
/// # Panics
/// Panics if there is none.
pub fn need(name: &str) -> &'static Need {
    let found = EVERYDAY.iter().chain(IN_A_SOAK).find(|need| need.name == name);
    found.unwrap_or_else(|| panic!("`{name}` is not in crates/testbed/src/needs/catalog.rs"))
}

/// Returns the main file of a need, such as the `etcd` of `etcd-3.7`.
///
/// # Panics
/// Panics as [`Need::path`] does.
pub fn program(name: &str) -> PathBuf {
    let need = need(name);
    need.path(need.file)
}

/// Returns whether tests run at their full size.
pub fn is_soak() -> bool {
    std::env::var_os("ALTHING_SOAK").is_some()
}

impl Need {
    /// Returns one of its files.
    ///
    /// # Panics
    /// Panics if the file is missing, or if the running test does not declare this need.
    pub fn path(&self, file: &str) -> PathBuf {
        self.find(file).unwrap_or_else(|| panic!("the test needs {}", self.name))
    }

    /// Like [`Self::path`], but a missing file only prints how to get it.
    pub fn find(&self, file: &str) -> Option<PathBuf> {
        self.assert_declared();
        // It is `TARGET/PROFILE` or `TARGET/TRIPLE/PROFILE`.
        let profile = crate::find_profile_folder().unwrap_or_default();
        let mut targets = profile.ancestors().skip(1).take(2);
        let found = targets.find_map(|target| self.find_in(target, file));
        if found.is_none() {
            let variable = self.variable();
            eprintln!("{file} is missing: run `cargo xtask test`, or set {variable} to its folder");
        }
        found
    }

    /// Like [`Self::find`], for the folder of its main file. The files of another copy may have
    /// other names, as the jars of a distribution do.
    pub fn find_folder(&self) -> Option<PathBuf> {
        self.assert_declared();
        let given = std::env::var_os(self.variable()).map(PathBuf::from);
        given.or_else(|| Some(self.find(self.file)?.parent()?.to_owned()))
    }

    /// Checks the reason of a test that uses this need without asking for a file.
    ///
    /// # Panics
    /// Panics if the runner lists the needs of the running test, and this is not among them.
    pub fn assert_declared(&self) {
        let Ok(declared) = std::env::var(DECLARED_VARIABLE) else { return };
        let name = self.name;
        let is_declared = declared.split(',').any(|declared| declared == name);
        assert!(is_declared, "the test lacks `{name}` in its #[ignore = \"needs ...\"]");
    }

    /// Looks for one of its files, given cargo's `target` folder.
    pub fn find_in(&self, target: &Path, file: &str) -> Option<PathBuf> {
        let own = self.folder_in(target);
        let folders = match (std::env::var_os(self.variable()), &self.source) {
            (Some(folder), _) => vec![folder.into()],
            (None, Source::System(_)) => system_folders(),
            (None, _) => ["bin", "libs", ""].map(|inner| own.join(inner)).into(),
        };
        folders.into_iter().map(|folder| folder.join(file)).find(|path| path.exists())
    }

    /// Returns where it is installed below cargo's `target` folder.
    pub fn folder_in(&self, target: &Path) -> PathBuf {
        match self.source {
            Source::Lab => target.join("lab"),
            _ => target.join("servers").join(self.name),
        }
    }

    /// Returns the variable that names the folder of another copy, such as `ALTHING_ETCD_3_7`.
    pub fn variable(&self) -> String {
        format!("ALTHING_{}", self.name.to_uppercase().replace(['-', '.'], "_"))
    }
}

/// Returns `PATH`, and the folders in which Debian keeps servers.
pub(crate) fn system_folders() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let postgres = versions.map(|version| version.path().join("bin"));
    let newest = postgres.filter(|folder| folder.join("postgres").is_file()).max();
    let others = ["/usr/sbin", "/usr/share/java", "/usr/lib/galera", "/usr/include"];
    // `PATH` can have links to only some of PostgreSQL's programs.
    newest
        .into_iter()
        .chain(std::env::split_paths(&path))
        .chain(others.map(PathBuf::from))
        .collect()
}
