//! Text from users cannot control a terminal or a shell.

use serde_json::{Value, json};

use crate::support::{Cluster, free_port};
use crate::text::Shell;

const HOSTILE: &str = "\u{1b}[0m\n\u{9b}\u{7f}\u{2066}\u{200b}\u{2028}\u{e0041}";
const ESCAPED: &str = r"\u{1b}[0m\n\u{9b}\u{7f}\u{2066}\u{200b}\u{2028}\u{e0041}";

#[test]
fn stored_text_is_escaped_in_tables_and_json() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster);
    shell.prints(&["kv", "put", HOSTILE, "v"]);
    let url = format!("http://127.0.0.1:1/{HOSTILE}");
    shell.save(json!({ "steps": [{ "do": url, "undo": url }] }).to_string());
    shell.prints(&["txn", "submit", "trip", "file"]);
    let shown = |arguments: &[&str], format| shell.prints(&[arguments, &["-o", format]].concat());
    assert!(shown(&["server", "user", "add", HOSTILE, "--no-password"], "table").contains(ESCAPED));
    assert!(shown(&["server", "role", "add", HOSTILE], "table").contains(ESCAPED));
    for arguments in [
        &["server", "user", "list"][..],
        &["server", "role", "list"],
        &["kv", "get", HOSTILE],
        &["kv", "watch", HOSTILE, "--revision", "1", "--events", "1"],
        &["txn", "show", "trip"],
        &["serve", "--check", "--data", HOSTILE],
    ] {
        assert!(shown(arguments, "table").contains(ESCAPED), "{arguments:?}");
        let json = shown(arguments, "json");
        assert!(json.trim_end().bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{json:?}");
    }
    let users: Value =
        serde_json::from_str(&shown(&["server", "user", "list"], "json")).expect("JSON");
    assert_eq!(users["users"][0], HOSTILE);
    assert_eq!(shown(&["server", "user", "list"], "raw").lines().count(), 1);
}

#[test]
fn arguments_are_escaped_in_errors() {
    let shell = Shell::new();
    shell.reports(&["server", "snapshot", "status", HOSTILE], 1, ESCAPED);
    shell.reports(&[HOSTILE], 2, ESCAPED);
    shell.reports(&["server", "status", "--timeout", HOSTILE], 2, ESCAPED);
}

#[test]
fn commands_to_paste_are_quoted() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster);
    shell.reports(&["kv", "get", "o'clock"], 3, r"'o'\''clock'");
    shell.reports(&["kv", "get", "a\nb"], 3, r"$'a\nb'");
    let peer = format!("127.0.0.1:{}", free_port());
    let added = shell.prints(&["server", "member", "add", "a&b", "--peer", &peer]);
    assert!(added.contains("--name 'a&b' --data 'a&b.althing'"), "{added}");
}
