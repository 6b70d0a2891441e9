//! Writes and checks the generated pages of the manual.

use std::path::Path;

/// The command that rewrites the generated pages.
pub(crate) const UPDATE_COMMAND: &str =
    "UPDATE_GOLDENFILES=1 cargo test -p althing-cli --bin althing";

/// Compares `docs/{name}` with `page`. Rewrites the file first if `UPDATE_GOLDENFILES` is set.
pub(crate) fn assert_up_to_date(name: &str, page: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, page).expect("the page is writable");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(written == page, "docs/{name} is out of date; run `{UPDATE_COMMAND}`");
}

/// Formats one row of a Markdown table.
pub(crate) fn row(cells: &[&str]) -> String {
    let cells: Vec<String> =
        cells.iter().map(|cell| escape_markdown(cell).replace('|', "\\|")).collect();
    format!("| {} |\n", cells.join(" | "))
}

/// Splits a help text into its description and its trailing `[default: ..]`, which may be empty.
pub(crate) fn split_default(help: &str) -> (&str, &str) {
    help.strip_suffix(']').and_then(|help| help.split_once(" [default: ")).unwrap_or((help, ""))
}

/// Escapes the characters that Markdown interprets outside code spans.
pub(crate) fn escape_markdown(text: &str) -> String {
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`")
}
