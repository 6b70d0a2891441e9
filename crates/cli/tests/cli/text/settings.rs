//! Settings and options as people type them.

use crate::text::Shell;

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
    shell.prints(&[
        "server",
        "sim",
        "--seeds",
        "1 .. 1",
        "--consensus",
        "Paxos",
        "--faults",
        "Loss, pause,",
    ]);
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

#[test]
fn lists_are_read_in_their_usual_forms() {
    let shell = Shell::new().with("ALTHING_NAME", "a\r");
    for text in [
        "Initial-Cluster = ' a = HTTP://h:1 ,\tb=h:2, '",
        "initial-cluster = ['a=h:1', 'b=h:2']",
        "initial-cluster = \"\"\"\na=h:1 # here\n#c=h:3\n\nb=h:2\n\"\"\"",
    ] {
        let members = effective(shell.save(text), &["--config", "file"], "initial-cluster");
        assert_eq!(members, "a=h:1,b=h:2", "{text}");
    }
    shell.save("join = ['h:1', 'h:2']");
    assert_eq!(effective(&shell, &["--config", "file"], "join"), "h:1,h:2");
}

#[test]
fn ambiguous_settings_are_refused() {
    let shell = Shell::new();
    let check = ["serve", "--check", "--config", "file"];
    for (text, reason) in [
        ("[initial-cluster]\ndefault = 'h:1'\nlisten-peer = 'h:2'", "move the setting above"),
        ("[initial-cluster]\na.example = 'h:1'", "dots needs quotes"),
        ("```toml", "Markdown fence"),
        ("name\u{a0}= 'n1'", "no-break space"),
        ("name = n1", "needs quotes"),
        ("name: 'n1'", "TOML has `=`"),
        ("name = “n1”", "curly quotes"),
        ("name = 'n\u{202e}1'", "invisible"),
        ("join = ','", "at least one"),
        ("join = 'h:0'", "port 0"),
        ("join = '10.0.0.256:1'", "invalid address"),
        ("join = 'h\u{200b}:1'", "invalid address"),
        ("initial-cluster = 'default=h:1,b=H:1'", "the same address"),
    ] {
        shell.save(text).reports(&check, 2, reason);
    }
    shell.save("").reports(&check, 0, "contains no settings");
    shell.reports(
        &["server", "member", "add", "n 2", "--peer", "127.0.0.1:1"],
        2,
        "without spaces",
    );
    shell.reports(&["server", "status", "--endpoints", "redis://127.0.0.1:1"], 2, "--engine URL");
}

#[test]
fn a_setting_can_be_appended_to_the_sample_file() {
    let shell = Shell::new();
    shell.save(format!("{}quota = '1GB'", include_str!("../../../../../ops/althing.toml")));
    assert_eq!(effective(&shell, &["--config", "file"], "quota"), "1000000000");
}
