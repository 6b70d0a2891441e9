//! The rules for every text file.

use super::{File, Finding};

/// Forbidden strings, each with advice. They are split in two so that this table does not match
/// itself.
const FORBIDDEN_STRINGS: [(&str, &str); 3] = [
    (concat!("Pre", "Escaped"), "let maud escape it, so that users' text stays text"),
    (concat!("TO", "DO"), "do it, or say in one sentence to the user what is left out"),
    (concat!("FIX", "ME"), "fix it, or say in one sentence to the user what does not work"),
];

/// Checks one text file.
pub(crate) fn check(file: &File) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(file.text.split('\n')) {
        let mut find = |message: String| {
            findings.push(Finding::new(&file.path, number, message));
        };
        if line.contains('\t') {
            find("a tab; indent with spaces".to_owned());
        }
        if line.ends_with([' ', '\r']) {
            find("trailing whitespace; remove it".to_owned());
        }
        for (word, instead) in FORBIDDEN_STRINGS {
            if line.contains(word) {
                find(format!("`{word}`: {instead}"));
            }
        }
        if cites_issue(line) {
            find("an issue number; state the reason instead".to_owned());
        }
    }
    if !file.text.is_empty() && !file.text.ends_with('\n') {
        findings.push(Finding::new(&file.path, 0, "no newline at the end of the file"));
    }
    findings
}

/// Returns whether the line cites one of this project's issues by number. A reference to another
/// project, written `name#123`, is allowed.
fn cites_issue(line: &str) -> bool {
    let line = line.to_ascii_lowercase();
    line.match_indices("issue ").any(|(at, word)| {
        let after = &line[at + word.len()..];
        after.strip_prefix('#').unwrap_or(after).starts_with(|c: char| c.is_ascii_digit())
    })
}

#[cfg(test)]
mod tests {
    use super::super::file;
    use super::*;

    fn found(text: &str) -> usize {
        check(&file("docs/a.md", text)).len()
    }

    #[test]
    fn plain_text_passes() {
        assert_eq!(found("A line.\n\nThe issue is settled, see raft#12.\n"), 0);
        assert_eq!(found(""), 0);
    }

    #[test]
    fn tabs_trailing_blanks_and_an_open_last_line_fail() {
        for text in ["\ta\n", "a \n", "a\r\n", "a", "a\n "] {
            assert!(found(text) >= 1, "{text:?}");
        }
    }

    #[test]
    fn each_forbidden_word_fails_and_names_what_to_do() {
        for (word, instead) in FORBIDDEN_STRINGS {
            let findings = check(&file("a.toml", &format!("# x {word} y\n")));
            assert_eq!(findings.len(), 1, "{word}");
            assert!(findings[0].message.ends_with(instead));
        }
    }

    #[test]
    fn a_number_of_an_issue_fails() {
        let word = "Issue";
        for text in [format!("See {word} #2.\n"), format!("// {word} 14: a\n")] {
            assert_eq!(found(&text), 1, "{text}");
        }
    }
}
