//! Errors name the mistake and never a secret.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use serde_json::json;

use crate::support::Cluster;
use crate::text::Shell;

#[test]
fn no_error_repeats_a_secret() {
    const URL: &str = "http://ann:hunter2,hunter2 @/hunter2@127.0.0.1:1";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nhunter2=\n-----END PRIVATE KEY-----";
    let check = |shell: &Shell, arguments: &[&str]| {
        for format in ["table", "json"] {
            let errors = shell.reports(&[&["-o", format], arguments].concat(), 2, "");
            assert!(!errors.contains("hunter2"), "{arguments:?}: {errors}");
        }
    };
    let shell = Shell::new().with("ALTHING_ENGINE", "sqlite:db");
    for arguments in [
        &[URL][..],
        &["lock", "job", URL],
        &["lock", "job", "postgres://127.0.0.1:1/db?password=hunter2"],
        &["server", "status", "--endpoints", URL],
        &["server", "status", "--user", "ann:hunter2"],
        &["server", "status", "--key", KEY],
        &["server", "status", &format!("--cacert={KEY}")],
        &["server", "member", "add", "n2", "--peer", "ann:hunter2@127.0.0.1:1"],
        &["server", "user", "add", "ann", "hunter2"],
        &["serve", "--check", "--auth-token", "jwt,secret=hunter2"],
    ] {
        check(&shell, arguments);
    }
    check(&Shell::new().with("ALTHING_TIMEOUT", URL), &["server", "status"]);
    check(&Shell::new().with("ALTHING_CACERT", KEY), &["server", "status"]);
    for text in [format!("join = '{URL}'"), format!("join = {URL}"), format!("crl = {KEY:?}")] {
        check(shell.save(text), &["serve", "--check", "--config", "file"]);
    }
    for step in [json!(URL), json!({ "do": URL, "undo": URL })] {
        shell.save(json!({ "steps": [step] }).to_string());
        check(&shell, &["txn", "submit", "trip", "file"]);
    }
}

#[test]
fn only_the_output_option_makes_a_usage_error_json() {
    let shell = Shell::new();
    shell.reports(&["kv", "get", "json", "--wrong"], 2, "error: ");
    shell.reports(&["lock", "job", "--wrong", "--", "true", "-o", "json"], 2, "error: ");
    shell.reports(&["server", "status", "--wrong", "--output=json"], 2, "\"code\":2");
    shell.with("ALTHING_OUTPUT", "json").reports(&["server", "status", "--wrong"], 2, "\"code\":2");
}

#[test]
fn a_command_of_etcdctl_gets_its_equivalent() {
    Shell::new().reports(&["del", "k"], 2, "`althing kv delete`");
    Shell::new().reports(&["server", "lease", "get"], 2, "`althing server lease show`");
}

#[test]
fn a_port_of_the_wrong_kind_is_named() {
    let cluster = Cluster::start(1, &[]);
    let peer = format!("127.0.0.1:{}", cluster.servers[0].peer);
    let shell = Shell::new().with("ALTHING_TIMEOUT", "1m").with("ALTHING_ENDPOINTS", &peer);
    shell.reports(&["kv", "get", "k"], 5, "peer port");
    shell.reports(&["kv", "put", "k", "v"], 6, "peer port");

    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let other = listener.local_addr().expect("a local address").to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The client may hang up at any point.
            let _ = stream.read_exact(&mut [0]);
            let _ = stream.write_all(b"-ERR unknown command\r\n");
            std::thread::spawn(move || std::io::copy(&mut stream, &mut std::io::sink()));
        }
    });
    shell.reports(&["kv", "put", "k", "v", "--endpoints", &other], 5, "does not speak etcd's API");
}

#[test]
fn errors_about_users_name_the_user_and_the_key() {
    let cluster = Cluster::start(1, &[]);
    let shell = Shell::of(&cluster).with("ALTHING_PASSWORD", "pass").with("ALTHING_TIMEOUT", "1m");
    shell.reports(&["server", "user", "get", "ann"], 3, "there is no user `ann`");
    shell.reports(&["server", "role", "delete", "cook"], 3, "there is no role `cook`");
    shell.reports(&["server", "user", "add", "", "--no-password"], 2, "name is empty");
    shell.save("pass").prints(&["server", "user", "add", "ann", "--new-password-file", "file"]);
    shell.prints(&["server", "user", "add", "root", "--no-password"]);
    shell.prints(&["server", "user", "grant-role", "root", "root"]);
    shell.prints(&["server", "auth", "enable"]);
    shell.reports(&["kv", "get", "k"], 8, "authentication required");
    shell.reports(&["kv", "get", "k", "--user", "bob"], 8, "wrong user name or password");
    shell.reports(&["kv", "put", "k", "v", "--user", "ann"], 8, "denied: ann may not write `k`");
}

#[test]
fn a_missing_file_or_folder_is_named_once() {
    Shell::new().reports(&["server", "snapshot", "status", "absent"], 1, "cause: No such file");
    Shell::new().reports(
        &["server", "snapshot", "save", "absent/a"],
        1,
        "the folder absent does not exist",
    );
}
