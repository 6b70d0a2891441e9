//! Settings and options as people type them.

use crate::Shell;

/// The effective value of a setting.
fn effective(shell: &Shell, arguments: &[&str], key: &str) -> String {
    let shown = shell.prints(&[&["serve", "--check", "-o", "json"], arguments].concat());
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
    shown[key]["value"].as_str().expect("text").to_owned()
}

#[test]
fn units_and_keywords_are_read_in_their_usual_forms() {
    let shell = Shell::new();
    for (key, typed, expected) in [
        ("retention", "2 Days", "172800s"),
        ("retention", "1H15M", "4500s"),
        ("retention", "20_000", "20000"),
        ("election-timeout", "2.5 sec", "2500ms"),
        ("election-timeout", "60", "60s"),
        ("quota", "3g", "3000000000"),
        ("quota", "0.5Gi", "536870912"),
        ("consensus", "PAXOS", "paxos"),
        ("insecure", "True", "true"),
        ("auth-token", "Simple, TTL = 1m,", "simple,ttl=60s"),
    ] {
        assert_eq!(effective(&shell, &[&format!("--{key}"), typed], key), expected, "{typed}");
    }
    let shell = shell.with("ALTHING_OUTPUT", "JSON\r").with("ALTHING_TIMEOUT", "5s\r");
    assert!(shell.prints(&["ring", "plan", "--nodes", "a", "--keys", "1_000"]).starts_with('{'));
    shell.prints(&["sim", "--seeds", "1 .. 1", "--protocol", "Paxos", "--faults", "Loss, pause,"]);
}

#[test]
fn a_missing_unit_is_reported() {
    let shell = Shell::new();
    shell.reports(&["serve", "--check", "--election-timeout", "61"], 2, "write 61ms");
    shell.reports(&["serve", "--check", "--heartbeat-interval", "250"], 2, "write 250ms");
    shell.reports(&["serve", "--check", "--quota", "4"], 0, "only 4 bytes");
    shell.reports(&["serve", "--check", "--retention", "48"], 0, "only 48 revisions");
    shell.reports(&["lock", "job", "--wait", "0"], 2, "use --no-wait");
}
