//! Rejects figures of speech for which the field has a standard term.

use super::{File, Finding};

/// Rejected words and phrases, each with its replacement.
const REPLACEMENTS: [(&[&str], &str); 7] = [
    (
        &["whoever", "nobody", "somebody", "anybody", "everybody"],
        "name the client, caller, process or node",
    ),
    (&["so many"], "write \"maximum\" or \"number of\""),
    (&["befall", "befalls", "befallen"], "write \"fault\" or \"inject\""),
    (&["loyal", "loyalty"], "write \"lease promise\""),
    (&["wish", "wishes"], "write \"request\""),
    (&["farewell", "farewells"], "name the message or the operation"),
    (&["patience"], "write \"timeout\""),
];

/// Checks the words of one file, including those in `snake_case` names. A word that stands alone
/// in quotes or backticks is data, such as a file name, and is allowed. So is a deprecated alias.
pub(crate) fn check(file: &File) -> Vec<Finding> {
    if file.path == file!() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let mut previous = "";
    for (number, line) in (1..).zip(file.text.lines()) {
        if std::mem::replace(&mut previous, line).contains("#[deprecated") {
            continue;
        }
        let line = line.to_lowercase().replace('`', "\"");
        let words = format!(" {} ", line.replace(|c: char| !c.is_alphanumeric(), " "));
        for (phrases, advice) in REPLACEMENTS {
            for phrase in phrases.iter().filter(|phrase| words.contains(**phrase)) {
                let uses = words.matches(&format!(" {phrase} ")).count();
                if uses > line.matches(&format!("\"{phrase}\"")).count() {
                    findings.push(Finding::new(
                        &file.path,
                        number,
                        format!("`{phrase}`: {advice}"),
                    ));
                }
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::file;
    use super::*;

    #[test]
    fn whole_words_are_found_in_prose_and_names_but_not_as_data() {
        for (text, count) in [
            ("// Whoever holds it.", 1),
            ("fn nobody_leads() {}", 1),
            ("/// So many bytes, and a wish.", 2),
            ("run_as(\"nobody\") // The file `loyalty`.", 0),
            ("#[deprecated]\nconst PATIENCE: u8 = 1;\n// Be loyal.", 1),
            ("// It is also many times faster, and swishes.", 0),
        ] {
            assert_eq!(check(&file("a.rs", text)).len(), count, "{text}");
        }
    }
}
