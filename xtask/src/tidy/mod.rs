//! Style rules that neither rustfmt nor clippy has.
//!
//! A rule maps files to [`Finding`]s and has a test with a violation. Every finding says how to fix
//! it.

mod documents;
mod modules;
mod rust;
mod text;

use std::fmt;
use std::path::Path;

use anyhow::{Context as _, Result};

/// One text file of the checkout.
pub(crate) struct File {
    /// Path relative to the checkout, with `/` as the separator.
    path: String,
    text: String,
}

/// A violation of a rule.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    path: String,
    /// The 1-based line number, or 0 for the whole file.
    line: usize,
    message: String,
}

impl Finding {
    fn new(path: &str, line: usize, message: impl Into<String>) -> Self {
        Self { path: path.to_owned(), line, message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.path, self.message),
            line => write!(f, "{}:{line}: {}", self.path, self.message),
        }
    }
}

/// Checks the checkout and prints every finding. Returns whether there is none.
pub(crate) fn check(root: &Path) -> Result<bool> {
    let mut files = Vec::new();
    collect_files(root, root, &mut files)?;
    files.sort_by(|one, other| one.path.cmp(&other.path));
    let findings = apply_rules(&files);
    for finding in &findings {
        println!("{finding}");
    }
    Ok(findings.is_empty())
}

/// Returns the number of words in the manual.
pub(crate) fn manual_words(root: &Path) -> Result<usize> {
    let mut files = Vec::new();
    collect_files(root, &root.join("docs"), &mut files)?;
    Ok(documents::manual_words(&files))
}

/// Applies every rule to `files`, which are sorted by path.
fn apply_rules(files: &[File]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in files {
        findings.extend(text::check(file));
        if file.path.ends_with(".rs") {
            findings.extend(rust::check(file));
        }
    }
    findings.extend(rust::check_unit_tests(files));
    findings.extend(modules::check(files));
    findings.extend(documents::check(files));
    findings
}

/// Extensions of the checked files. Golden scripts are excluded, because their exact bytes are the
/// test.
const EXTENSIONS: [&str; 13] =
    ["rs", "py", "pyi", "toml", "md", "sh", "yml", "yaml", "js", "mjs", "ts", "html", "css"];

fn collect_files(root: &Path, folder: &Path, files: &mut Vec<File>) -> Result<()> {
    for entry in folder.read_dir().with_context(|| format!("cannot read {}", folder.display()))? {
        let entry = entry?;
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let kind = entry.file_type()?;
        if kind.is_dir() {
            let is_hidden =
                name.starts_with('.') && !matches!(&*name, ".ci" | ".cargo" | ".github");
            if !is_hidden && !matches!(&*name, "generated" | "target" | "vendor") {
                collect_files(root, &path, files)?;
            }
        } else if kind.is_file() && should_check_file(&path) {
            let relative = path.strip_prefix(root).expect("found below the root");
            let text = std::fs::read_to_string(&path)
                .with_context(|| format!("cannot read {} as text", path.display()))?;
            files.push(File { path: relative.to_string_lossy().replace('\\', "/"), text });
        }
    }
    Ok(())
}

fn should_check_file(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    let folder = path.parent().and_then(Path::file_name);
    let is_script = folder.is_some_and(|folder| folder == ".ci");
    is_script || extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

#[cfg(test)]
pub(crate) fn file(path: &str, text: &str) -> File {
    File { path: path.to_owned(), text: text.to_owned() }
}
