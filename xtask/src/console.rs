//! Checks the console's script and style, and takes its screenshots.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::command::{cargo, may_skip, succeeds, target_dir};
use crate::lab;

/// Each file that the console includes unchanged, with its origin among the tools from npm.
pub(crate) const VENDORED: [(&str, &str); 2] = [
    ("crates/console/assets/vendor/idiomorph.min.js", "idiomorph/dist/idiomorph.min.js"),
    ("crates/console/assets/vendor/LICENSE", "idiomorph/LICENSE"),
];

/// The screenshots that the manual shows.
const SHOWN: [&str; 4] = ["overview.light", "overview.dark", "queue.light", "job.light"];

/// Lints and type-checks the assets, and compares the vendored files with their package.
pub(crate) fn check(root: &Path) -> Result<bool> {
    let tools = match lab::install_tools(root) {
        Ok(tools) => tools,
        Err(error) => return Ok(may_skip(&error)),
    };
    let mut passed = lab::lint(&tools, &root.join("crates/console"))?;
    for (file, origin) in VENDORED {
        let origin = tools.with_file_name(origin);
        if fs::read(root.join(file))? != fs::read(&origin)? {
            println!("{file} differs from its package; copy {}", origin.display());
            passed = false;
        }
    }
    Ok(passed)
}

/// Saves every page on three screens in the target folder, and copies some to `docs/images`.
pub(crate) fn screenshots(root: &Path) -> Result<bool> {
    lab::build(root)?;
    let folder = target_dir(root).join("console");
    fs::create_dir_all(&folder)?;
    let mut test = cargo(root, &["test", "--locked", "--features=servers", "--test", "cli"]);
    test.args(["--", "--ignored"]);
    if !succeeds(
        test.arg("console::browser::it_is_accessible").env("ALTHING_SCREENSHOTS", &folder),
    )? {
        return Ok(false);
    }
    for name in SHOWN {
        let shown = root.join(format!("docs/images/console-{name}.png"));
        fs::copy(folder.join(format!("{name}.png")), shown)?;
    }
    println!("all pages are in {}", folder.display());
    Ok(true)
}
