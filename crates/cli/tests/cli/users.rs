//! Users, roles and permissions through the command, against Althing and etcd.

use std::io::Write as _;
use std::process::Output;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::support::{Cluster, System, althing, code, feed, on_althing_and_etcd, wait_until};

on_althing_and_etcd!(
    permissions_are_enforced,
    permission_on_a_lock_suffices_to_list_it,
    users_and_roles_are_listed_and_deleted
);

/// Runs a command as `user`, with the password in the environment. An empty user is anonymous.
fn run_as(endpoints: &str, user: &str, password: &str, arguments: &[&str], input: &str) -> Output {
    let mut command = althing();
    command.args(["--endpoints", endpoints, "-o", "json"]);
    if !user.is_empty() {
        command.args(["--user", user]).env("ALTHING_PASSWORD", password);
    }
    feed(command.args(arguments), input.as_bytes())
}

fn json_of(output: &Output) -> Value {
    let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
    serde_json::from_slice(text).expect("one document of JSON")
}

/// Runs commands against one cluster and asserts their exit codes.
struct Shell<'a> {
    endpoints: &'a str,
}

impl Shell<'_> {
    fn done(&self, user: &str, arguments: &[&str], input: &str) -> Value {
        let output = run_as(self.endpoints, user, user, arguments, input);
        assert_eq!(code(&output), Some(0), "{user} {arguments:?}: {output:?}");
        json_of(&output)
    }

    fn denied(&self, user: &str, arguments: &[&str]) -> Value {
        let output = run_as(self.endpoints, user, user, arguments, "");
        assert_eq!(code(&output), Some(8), "{user} {arguments:?}: {output:?}");
        json_of(&output)
    }

    /// Adds root and ann, each with the user name as password. Lets ann read `a/` and read and
    /// write `b`. Enables authentication.
    fn begin(&self) {
        for name in ["root", "ann"] {
            self.done(
                "",
                &["server", "user", "add", name, "--new-password-file", "-"],
                &format!("{name}\n"),
            );
        }
        self.done("", &["server", "role", "add", "reader"], "");
        self.done(
            "",
            &["server", "role", "grant-permission", "reader", "read", "a/", "--prefix"],
            "",
        );
        self.done("", &["server", "role", "grant-permission", "reader", "readwrite", "b"], "");
        self.done("", &["server", "user", "grant-role", "ann", "reader"], "");
        self.done("", &["server", "user", "grant-role", "root", "root"], "");
        self.done("", &["server", "auth", "enable"], "");
    }
}

fn permissions_are_enforced(system: System) {
    let shell = Shell { endpoints: &system.endpoint };
    shell.begin();
    shell.done("root", &["kv", "put", "a/1", "one"], "");
    assert_eq!(shell.done("ann", &["kv", "get", "a/1"], "")["kvs"][0]["value"], json!("one"));
    shell.done("ann", &["kv", "put", "b", "two"], "");
    for arguments in [
        &["kv", "put", "a/1", "two"][..],
        &["kv", "get", "c"],
        &["kv", "get", "", "--prefix"],
        &["kv", "del", "a/1"],
        &["server", "user", "list"],
        &["server", "role", "delete", "reader"],
        &["server", "auth", "disable"],
        &["kv", "watch", "c"],
        &["lock", "c", "--", "true"],
    ] {
        let refused = shell.denied("ann", arguments);
        assert_eq!(refused["code"], json!(8), "{arguments:?}");
    }
    let refused = shell.denied("", &["kv", "get", "a/1"]);
    assert!(refused["hint"].as_str().is_some_and(|hint| hint.contains("--user")), "{refused}");
    let wrong = run_as(&system.endpoint, "ann", "wrong", &["kv", "get", "a/1"], "");
    assert_eq!(code(&wrong), Some(8), "{wrong:?}");
    shell.done("", &["server", "health"], "");
    watches_and_locks(&system);
    shell.done("root", &["server", "auth", "disable"], "");
    shell.done("", &["kv", "put", "c", "public"], "");
}

fn watches_and_locks(system: &System) {
    let shell = Shell { endpoints: &system.endpoint };
    let seen = ["kv", "watch", "a/", "--prefix", "--revision", "2", "--events", "1"];
    let printed = run_as(&system.endpoint, "ann", "ann", &seen, "");
    assert_eq!(code(&printed), Some(0), "{printed:?}");
    let grant = ["server", "role", "grant-permission", "reader", "readwrite", "lock/", "--prefix"];
    shell.done("root", &grant, "");
    let held = run_as(&system.endpoint, "ann", "ann", &["lock", "lock/x", "--", "true"], "");
    assert_eq!(code(&held), Some(0), "{held:?}");
}

/// Listing a lock needs no permission beyond that lock's keys.
fn permission_on_a_lock_suffices_to_list_it(system: System) {
    let shell = Shell { endpoints: &system.endpoint };
    shell.begin();
    let grant = ["server", "role", "grant-permission", "reader", "readwrite", "job/", "--prefix"];
    shell.done("root", &grant, "");
    // Another user's lock, whose lease ann may not inspect.
    let other = run_as(&system.endpoint, "root", "root", &["lock", "other", "--", "true"], "");
    assert_eq!(code(&other), Some(0), "{other:?}");
    let program = env!("CARGO_BIN_EXE_althing");
    let held = ["lock", "job", "--", program, "--endpoints", &system.endpoint];
    let look = ["--user", "ann", "-o", "json", "lock", "list", "job"];
    let held = shell.done("ann", &[&held[..], &look].concat(), "");
    assert_eq!(held["lines"][0]["places"][0]["state"], json!("holds"), "{held}");
    let free = shell.done("ann", &["lock", "list", "job"], "");
    assert_eq!(free["lines"], json!([]), "the lock is free again");
    shell.denied("ann", &["lock", "list", "other"]);
}

fn users_and_roles_are_listed_and_deleted(system: System) {
    let shell = Shell { endpoints: &system.endpoint };
    shell.begin();
    assert_eq!(
        shell.done("root", &["server", "user", "list"], ""),
        json!({ "users": ["ann", "root"] })
    );
    assert_eq!(
        shell.done("ann", &["server", "user", "get", "ann"], ""),
        json!({ "roles": ["reader"] })
    );
    let role = shell.done("ann", &["server", "role", "get", "reader"], "");
    let rights = json!([
        { "access": "read", "key": "a/", "range_end": "a0" },
        { "access": "readwrite", "key": "b", "range_end": "" },
    ]);
    assert_eq!(role, json!({ "role": "reader", "permissions": rights }));
    let revoke = ["server", "role", "revoke-permission", "reader", "a/", "--prefix"];
    shell.done("root", &revoke, "");
    shell.denied("ann", &["kv", "get", "a/1"]);
    shell.done("root", &["server", "user", "revoke-role", "ann", "reader"], "");
    shell.denied("ann", &["kv", "put", "b", ""]);
    let new = ["server", "user", "passwd", "ann", "--new-password-file", "-"];
    shell.done("root", &new, "another\n");
    shell.denied("ann", &["server", "user", "get", "ann"]);
    shell.done("root", &["server", "user", "delete", "ann"], "");
    shell.done("root", &["server", "role", "delete", "reader"], "");
    let taken = run_as(&system.endpoint, "root", "root", &["server", "user", "delete", "root"], "");
    assert_eq!(code(&taken), Some(1), "{taken:?}");
}

#[test]
fn a_password_comes_from_anywhere_but_the_command_line() {
    let system = System::althing();
    let shell = Shell { endpoints: &system.endpoint };
    shell.begin();
    let mut file = NamedTempFile::new().expect("a temporary file");
    writeln!(file, "ann").expect("it can be written");
    let path = file.path().display().to_string();
    let by_file = ["--user", "ann", "--password-file", &path, "server", "user", "get", "ann"];
    let output = run_as(&system.endpoint, "", "", &by_file, "");
    assert_eq!(code(&output), Some(0), "{output:?}");
    let named =
        run_as(&system.endpoint, "", "", &["--user", "ann:ann", "server", "user", "list"], "");
    assert_eq!(code(&named), Some(2), "{named:?}");
    let missing =
        run_as(&system.endpoint, "", "", &["--user", "ann", "server", "user", "list"], "");
    assert_eq!(code(&missing), Some(2), "there is no terminal for a prompt: {missing:?}");
    let empty = ["server", "user", "add", "bob", "--new-password-file", "-"];
    assert_eq!(code(&run_as(&system.endpoint, "root", "root", &empty, "\n")), Some(2));
}

#[test]
fn permissions_survive_restarts_elections_and_snapshots() {
    // Snapshot often, so that the stopped node catches up from a snapshot.
    let mut cluster = Cluster::start(3, &["--snapshot-entries", "20"]);
    let endpoints = cluster.endpoints();
    let all = Shell { endpoints: &endpoints };
    all.begin();
    cluster.servers[2].kill();
    for _ in 0..50 {
        all.done("root", &["kv", "put", "a/1", "one"], "");
    }
    cluster.servers[0].kill();
    cluster.servers[2].start();
    wait_until("the two running nodes serve reads", || {
        let rest = cluster.servers[1].endpoint();
        code(&run_as(&rest, "ann", "ann", &["kv", "get", "a/1"], "")) == Some(0)
    });
    cluster.servers[0].start();
    for server in &cluster.servers {
        server.wait_until_ready();
        let endpoint = server.endpoint();
        let one = Shell { endpoints: &endpoint };
        one.done("ann", &["kv", "get", "a/1"], "");
        one.denied("ann", &["kv", "put", "a/1", "two"]);
        one.denied("", &["kv", "get", "a/1"]);
        assert_eq!(one.done("root", &["server", "auth", "status"], "")["enabled"], json!(true));
    }
}

#[test]
fn the_status_shows_which_nodes_are_up_without_a_login() {
    let mut cluster = Cluster::start(3, &[]);
    let endpoints = cluster.endpoints();
    Shell { endpoints: &endpoints }.begin();
    let status = |user| run_as(&endpoints, user, user, &["server", "status"], "");
    let has_roles = |output: &Output, roles: [&str; 3]| {
        let document = json_of(output);
        (0..3).all(|node| document["nodes"][node]["role"] == roles[node])
    };
    let fails_with = |output: &Output, exit_code, text: &str| {
        code(output) == Some(exit_code) && String::from_utf8_lossy(&output.stderr).contains(text)
    };

    wait_until("a healthy cluster asks for a user", || {
        let output = status("");
        has_roles(&output, ["up, denies access"; 3]) && fails_with(&output, 8, "--user")
    });

    cluster.servers[1].kill();
    cluster.servers[2].kill();
    wait_until("the survivor counts as reachable", || {
        let output = status("");
        has_roles(&output, ["up, no leader", "unreachable", "unreachable"])
            && fails_with(&output, 7, "1 of 3 nodes are reachable")
    });
    wait_until("a login names the way out", || fails_with(&status("root"), 7, "without a user"));
}
