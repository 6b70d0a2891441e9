//! The licences of the crates that a release contains.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::command::{cargo, text_of};
use crate::console::VENDORED;
use crate::python::COMMAND_FEATURES;

/// The name of the file in a package.
pub(crate) const FILE: &str = "THIRD-PARTY-LICENSES";

/// The crates that compile a C library into the command, each with that library's licence.
const LIBRARIES: [(&str, &str); 4] = [
    ("libz-sys", "src/zlib/LICENSE"),
    ("openssl-src", "openssl/LICENSE.txt"),
    ("rdkafka-sys", "librdkafka/LICENSES.txt"),
    ("zstd-sys", "zstd/LICENSE"),
];

/// Lists each crate of the command and the Python module, and then each text once.
pub(crate) fn text(root: &Path) -> Result<String> {
    let print = |arguments: &str| {
        let arguments: Vec<_> = arguments.split(' ').chain(["-F", COMMAND_FEATURES]).collect();
        text_of(&mut cargo(root, &arguments))
    };
    let used = print("tree --locked -p althing-cli -p althing-python -e normal --prefix none")?;
    let metadata = print("metadata --locked --format-version 1 --filter-platform host-tuple")?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let mut list = "Althing contains these crates. Their source is on crates.io.\n\n".to_owned();
    let mut texts = BTreeMap::<_, Vec<_>>::new();
    for package in metadata["packages"].as_array().context("cargo metadata: no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        let library = LIBRARIES.iter().find(|it| it.0 == field("name")).map(|it| it.1);
        let is_used = library.is_some() || used.lines().any(|line| line == name);
        if package["source"].is_null() || !is_used {
            continue;
        }
        list += &format!("{name}: {}\n", field("license"));
        let folder = Path::new(field("manifest_path")).with_file_name("");
        if let Some(file) = library {
            let text = fs::read(folder.join(file)).with_context(|| format!("{name}: {file}"))?;
            texts.entry(text).or_default().push(name.clone());
        }
        for file in folder.read_dir()? {
            let path = file?.path();
            let starts = ["LICEN", "COPY", "NOTICE", "UNLICEN"];
            let file = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
            if path.is_file() && starts.iter().any(|it| file.starts_with(it)) {
                texts.entry(fs::read(path)?).or_default().push(name.clone());
            }
        }
    }
    list += "idiomorph, a script of the console from npm: 0BSD\n";
    texts.entry(fs::read(root.join(VENDORED[1].0))?).or_default().push("idiomorph".to_owned());
    for (text, names) in texts {
        list += &format!("\n==== {} ====\n\n{}", names.join(", "), String::from_utf8_lossy(&text));
    }
    Ok(list)
}
