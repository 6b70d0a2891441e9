//! Lists the library crates of a checkout, and describes them in rustdoc's JSON.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::command::{cargo, metadata, run_quietly, text_of};
use crate::features::{VENDORED, without_librdkafka};

/// cargo-semver-checks needs private and hidden items to tell what a user can construct.
const FLAGS: &str = "-Z unstable-options --output-format=json --document-private-items \
                     --document-hidden-items --cap-lints=allow";

pub(super) struct Library {
    pub(super) name: String,
    pub(super) features: Vec<String>,
    pub(super) default_features: Vec<String>,
}

impl Library {
    /// Returns its description in a folder that [`describe`] has returned.
    pub(super) fn file_in(&self, folder: &Path) -> PathBuf {
        folder.join(format!("{}.json", self.name.replace('-', "_")))
    }
}

/// Returns the libraries below `crates`.
pub(super) fn libraries(checkout: &Path) -> Result<Vec<Library>> {
    let metadata = metadata(checkout)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let crates = Path::new(&text(&metadata["workspace_root"])).join("crates");
    let mut libraries = Vec::new();
    for package in elements(&metadata["packages"]) {
        let mut kinds = elements(&package["targets"]).flat_map(|target| elements(&target["kind"]));
        let is_library = kinds.any(|kind| kind == "lib" || kind == "rlib");
        if is_library && Path::new(&text(&package["manifest_path"])).starts_with(&crates) {
            let features = package["features"].as_object().context("cargo lists no features")?;
            libraries.push(Library {
                name: text(&package["name"]),
                features: features.keys().cloned().collect(),
                default_features: elements(&package["features"]["default"]).map(text).collect(),
            });
        }
    }
    ensure!(!libraries.is_empty(), "cargo finds no library in {}", crates.display());
    Ok(libraries)
}

/// Describes the libraries with all features, and returns the folder of the files. One run of cargo
/// does it, so that it checks each dependency once.
pub(super) fn describe(checkout: &Path, libraries: &[Library], target: &Path) -> Result<PathBuf> {
    forget_other_checkout(checkout, target)?;
    let mut doc = cargo(checkout, &["doc", "--quiet", "--locked", "--no-deps", "--lib"]);
    for Library { name, features, .. } in libraries {
        let features = features.iter().filter(|feature| *feature != VENDORED);
        doc.args(["--package", name]);
        doc.args(features.map(|feature| format!("--features={name}/{feature}")));
    }
    doc.arg(without_librdkafka()?);
    // A stable rustdoc writes JSON only with this variable.
    doc.env("RUSTC_BOOTSTRAP", "1").env("RUSTDOCFLAGS", FLAGS);
    doc.env("CARGO_TARGET_DIR", target).env("CARGO_INCREMENTAL", "0");
    run_quietly(&mut doc).with_context(|| format!("cannot document {}", checkout.display()))?;
    Ok(target.join("doc"))
}

/// Returns rustdoc's version, which decides the format of the files.
pub(super) fn version() -> Result<String> {
    Ok(text_of(Command::new("rustdoc").arg("--version"))?.trim().to_owned())
}

pub(super) fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Cargo knows a crate by its path in the workspace and the times of its files. It would take the
/// release's crates for today's where another crate depends on them.
fn forget_other_checkout(checkout: &Path, target: &Path) -> Result<()> {
    let record = target.with_extension("checkout");
    let name = checkout.as_os_str().as_encoded_bytes();
    if target.exists() && !fs::read(&record).is_ok_and(|last| last == name) {
        let mut clean = cargo(checkout, &["clean", "--quiet", "--locked", "--workspace"]);
        run_quietly(clean.env("CARGO_TARGET_DIR", target))?;
    }
    Ok(fs::write(record, name)?)
}

#[test]
fn two_checkouts_that_share_a_target_folder_get_their_own_descriptions() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let sides = ["released", "current"];
    for side in sides {
        let checkout = folder.path().join(side);
        let write_crate = |path: &str, name: &str, rest: &str, source: &str| {
            let library = checkout.join(path);
            fs::create_dir_all(library.join("src"))?;
            let manifest = format!("package = {{ name = '{name}', edition = '2024' }}\n{rest}");
            fs::write(library.join("Cargo.toml"), manifest)?;
            fs::write(library.join("src/lib.rs"), source)
        };
        let source = format!(
            "mod private {{ pub use base::{side}; }}
             #[cfg(feature = \"extra\")] pub mod public {{ pub use crate::private::*; }}"
        );
        let manifest = "features.extra = []\ndependencies.base.path = '../..'";
        write_crate("crates/a", "a", manifest, &source)?;
        write_crate(
            "",
            "base",
            "workspace.members = ['crates/a']",
            &format!("pub fn {side}() {{}}"),
        )?;
        run_quietly(&mut cargo(&checkout, &["generate-lockfile", "--quiet", "--offline"]))?;
    }
    for side in sides {
        let checkout = folder.path().join(side);
        let libraries = libraries(&checkout)?;
        let files = describe(&checkout, &libraries, &folder.path().join("target"))?;
        let description = super::reexports::read_json(&libraries[0].file_in(&files))?;
        let paths = super::reexports::Paths::of(&description)?;
        assert_eq!(Vec::from_iter(paths.foreign.into_keys()), [format!("public::{side}")]);
    }
    Ok(())
}
