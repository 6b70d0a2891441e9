//! Rules for documents: `ARCHITECTURE.md` names every crate, the manual has few pages, and each
//! translation has the structure of its original.

use super::{File, Finding};

/// Maximum length of `ARCHITECTURE.md`, in lines.
const ARCHITECTURE_LINES_MAX: usize = 150;
const ARCHITECTURE: &str = "ARCHITECTURE.md";
/// Maximum number of pages in `docs`, with its translations.
const MANUAL_PAGES_MAX: usize = 70;
/// File name suffix of a Chinese translation.
const TRANSLATION_SUFFIX: &str = ".zh-CN.md";

/// Checks all documents.
pub(crate) fn check(files: &[File]) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.extend(check_architecture(files));
    findings.extend(check_page_count(files));
    findings.extend(check_required_documents(files));
    for translation in files.iter().filter(|file| file.path.ends_with(TRANSLATION_SUFFIX)) {
        let original = translation.path.replace(TRANSLATION_SUFFIX, ".md");
        match find_file(files, &original) {
            Some(original) => findings.extend(check_translation_structure(original, translation)),
            None => {
                let message = format!("the original {original} is missing");
                findings.push(Finding::new(&translation.path, 0, message));
            }
        }
    }
    findings
}

/// Counts the words of the manual and its translations, as `wc -w` does.
pub(super) fn manual_words(files: &[File]) -> usize {
    manual_pages(files).map(|page| page.text.split_whitespace().count()).sum()
}

fn find_file<'a>(files: &'a [File], path: &str) -> Option<&'a File> {
    files.iter().find(|file| file.path == path)
}

fn check_required_documents(files: &[File]) -> Vec<Finding> {
    const REQUIRED: [&str; 5] =
        ["README.md", "README.zh-CN.md", ARCHITECTURE, "CONTRIBUTING.md", "CHANGELOG.md"];
    let missing = REQUIRED.into_iter().filter(|path| find_file(files, path).is_none());
    missing.map(|path| Finding::new(path, 0, "is missing; write it")).collect()
}

fn check_architecture(files: &[File]) -> Vec<Finding> {
    let Some(map) = find_file(files, ARCHITECTURE) else { return Vec::new() };
    let mut findings = Vec::new();
    let lines = map.text.lines().count();
    if lines > ARCHITECTURE_LINES_MAX {
        let message =
            format!("{lines} lines (at most {ARCHITECTURE_LINES_MAX}); move detail into docs/");
        findings.push(Finding::new(ARCHITECTURE, 0, message));
    }
    let manifests = files.iter().filter_map(|file| file.path.strip_suffix("/Cargo.toml"));
    for folder in manifests.filter(|folder| !map.text.contains(&format!("`{folder}`"))) {
        let message = format!("does not name `{folder}`; add its purpose and invariant");
        findings.push(Finding::new(ARCHITECTURE, 0, message));
    }
    findings
}

fn check_page_count(files: &[File]) -> Option<Finding> {
    let pages = manual_pages(files).count();
    let message = format!("{pages} pages (at most {MANUAL_PAGES_MAX}); join two on one topic");
    (pages > MANUAL_PAGES_MAX).then(|| Finding::new("docs", 0, message))
}

fn manual_pages(files: &[File]) -> impl Iterator<Item = &File> {
    files.iter().filter(|file| file.path.starts_with("docs/") && file.path.ends_with(".md"))
}

/// Checks that a translation has the same heading levels and code blocks as its original.
fn check_translation_structure(original: &File, translation: &File) -> Vec<Finding> {
    let one = DocumentStructure::of(&original.text);
    let other = DocumentStructure::of(&translation.text);
    let mut findings = Vec::new();
    if one.headings != other.headings {
        let message = format!(
            "{} headings of levels {:?}, but {} has {} of levels {:?}; translate each",
            other.headings.len(),
            other.headings,
            original.path,
            one.headings.len(),
            one.headings
        );
        findings.push(Finding::new(&translation.path, 0, message));
    }
    if one.code.len() != other.code.len() {
        let message = format!(
            "{} blocks of code, but {} has {}; copy each",
            other.code.len(),
            original.path,
            one.code.len()
        );
        findings.push(Finding::new(&translation.path, 0, message));
    }
    for (expected, (line, code)) in one.code.iter().map(|(_, code)| code).zip(other.code) {
        if *expected != code {
            let message = format!("the block of code differs from {}; copy it", original.path);
            findings.push(Finding::new(&translation.path, line, message));
        }
    }
    findings
}

#[derive(Default)]
struct DocumentStructure {
    /// The level of each heading.
    headings: Vec<usize>,
    /// Each code block, with the 1-based line number of its opening fence.
    code: Vec<(usize, String)>,
}

impl DocumentStructure {
    fn of(text: &str) -> Self {
        let mut shape = Self::default();
        let mut open: Option<(usize, String)> = None;
        for (number, line) in (1..).zip(text.lines()) {
            let is_fence = line.trim_start().starts_with("```");
            match &mut open {
                Some((_, block)) if !is_fence => {
                    block.push_str(line);
                    block.push('\n');
                }
                Some(_) => shape.code.extend(open.take()),
                None if is_fence => open = Some((number, format!("{}\n", line.trim()))),
                None if line.starts_with('#') => {
                    shape.headings.push(line.len() - line.trim_start_matches('#').len());
                }
                None => {}
            }
        }
        shape.code.extend(open);
        shape
    }
}

#[cfg(test)]
mod tests {
    use super::super::file;
    use super::*;

    const README: &str = "# A\n\n```sh\nrun # comment\n```\n\n## B\n";

    fn translated(text: &str) -> usize {
        check_translation_structure(&file("README.md", README), &file("README.zh-CN.md", text))
            .len()
    }

    #[test]
    fn a_faithful_translation_passes() {
        assert_eq!(translated("# 甲\n\n```sh\nrun # comment\n```\n\n## 乙\n"), 0);
    }

    #[test]
    fn a_missing_heading_or_changed_code_fails() {
        for text in [
            "# 甲\n\n```sh\nrun # comment\n```\n",
            "# 甲\n\n```sh\nrun # comment\n```\n### 乙\n",
            "# 甲\n\n```sh\nrun # 注释\n```\n## 乙\n",
            "# 甲\n\n## 乙\n",
        ] {
            assert_eq!(translated(text), 1, "{text}");
        }
    }

    #[test]
    fn a_translation_needs_its_original() {
        let files = [file("docs/a.zh-CN.md", "# 甲\n")];
        assert!(check(&files).iter().any(|finding| finding.path == "docs/a.zh-CN.md"));
    }

    #[test]
    fn the_manual_has_a_limit_of_pages_but_not_of_words() {
        let page = |_| file("docs/a.md", &"word ".repeat(10_000));
        let pages = Vec::from_iter((0..=MANUAL_PAGES_MAX).map(page));

        assert_eq!(manual_words(&pages[..2]), 20_000);
        assert_eq!(check_page_count(&pages[..MANUAL_PAGES_MAX]), None);
        assert!(check_page_count(&pages).is_some());
    }

    #[test]
    fn the_map_names_every_crate_and_stays_short() {
        let manifest = file("crates/a/Cargo.toml", "");
        let found = |text: &str| {
            check_architecture(&[file(ARCHITECTURE, text), file("crates/a/Cargo.toml", "")]).len()
        };
        assert_eq!(found("`crates/a` is it.\n"), 0);
        assert_eq!(found("`crates/ab` is it.\n"), 1);
        assert_eq!(found(&"`crates/a`\n".repeat(ARCHITECTURE_LINES_MAX + 1)), 1);
        assert!(
            check_required_documents(&[manifest])
                .iter()
                .any(|finding| finding.path == ARCHITECTURE)
        );
    }
}
