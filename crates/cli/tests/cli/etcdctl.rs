//! Runs every command group of etcdctl 3.4 and 3.5 against Althing.
//!
//! The endpoints have a scheme, because etcdctl 3.4 then sends the whole URL as `:authority`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use althing_testbed::{clean_command, need, program};
use serde_json::Value;

use crate::support::{self, Background, Cluster, Server, wait_until};

struct Etcdctl<'a> {
    program: &'a Path,
    endpoint: String,
}

fn versions() -> [PathBuf; 3] {
    [program("etcdctl"), need("etcd-3.5").path("etcdctl"), need("etcd-3.7").path("etcdctl")]
}

/// Runs `test` with each version of etcdctl at the same time.
fn with_each_version(test: impl Fn(&Path) + Sync) {
    let programs = versions();
    std::thread::scope(|scope| {
        for program in &programs {
            let thread = std::thread::Builder::new().name(program.display().to_string());
            thread.spawn_scoped(scope, || test(program)).expect("a thread");
        }
    });
}

impl<'a> Etcdctl<'a> {
    fn new(program: &'a Path, server: &Server) -> Self {
        Self { program, endpoint: format!("http://{}", server.endpoint()) }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = clean_command(self.program);
        command.env("ETCDCTL_API", "3").args(["--endpoints", &self.endpoint]).args(arguments);
        command
    }

    /// Asserts that the command succeeds and that its output contains `part`. Returns the output.
    fn reports(&self, arguments: &[&str], part: &str) -> String {
        let output = self.run(arguments, "");
        let text =
            String::from_utf8_lossy(&[&*output.stdout, &output.stderr].concat()).into_owned();
        assert!(output.status.success() && text.contains(part), "{arguments:?}: {text}");
        text
    }

    fn run(&self, arguments: &[&str], input: &str) -> Output {
        support::feed(&mut self.command(arguments), input.as_bytes())
    }

    fn prints(&self, arguments: &[&str], expected: &str) {
        let output = self.run(arguments, "");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        assert_eq!(text.trim_end(), expected.trim_end(), "{arguments:?}");
    }

    fn fails(&self, arguments: &[&str], expected: &str) {
        let output = self.run(arguments, "");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{arguments:?} worked");
        assert!(text.contains(expected), "{arguments:?}: {text}");
    }

    fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run(&[arguments, &["-w", "json"]].concat(), "");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}

fn reads_and_writes(ctl: &Etcdctl<'_>) {
    ctl.prints(&["put", "a/1", "one"], "OK");
    ctl.prints(&["put", "a/2", "two"], "OK");
    ctl.prints(&["put", "a/3", "three"], "OK");
    ctl.prints(&["get", "a/1"], "a/1\none");
    ctl.prints(&["get", "a/", "--prefix"], "a/1\none\na/2\ntwo\na/3\nthree");
    ctl.prints(&["get", "a/1", "a/3"], "a/1\none\na/2\ntwo");
    ctl.prints(&["get", "a/", "--prefix", "--limit", "1"], "a/1\none");
    ctl.prints(&["get", "a/", "--prefix", "--keys-only"], "a/1\n\na/2\n\na/3\n");
    ctl.prints(&["get", "a/2", "--from-key", "--print-value-only"], "two\nthree");
    ctl.prints(
        &["get", "a/", "--prefix", "--order", "DESCEND", "--limit", "2"],
        "a/3\nthree\na/2\ntwo",
    );
    ctl.prints(&["put", "a/1", "uno", "--prev-kv"], "OK\na/1\none");
}

fn history(ctl: &Etcdctl<'_>) {
    let revision = ctl.json(&["get", "a/1"])["header"]["revision"].as_i64().expect("a number");
    ctl.prints(&["put", "a/1", "eins"], "OK");
    ctl.prints(&["get", "a/1", "--rev", &revision.to_string()], "a/1\nuno");
    ctl.prints(&["get", "a/1"], "a/1\neins");
    ctl.fails(&["get", "a/1", "--rev", "1000000"], "required revision is a future revision");
    ctl.prints(
        &["compaction", &(revision + 1).to_string()],
        &format!("compacted revision {}", revision + 1),
    );
    ctl.fails(
        &["get", "a/1", "--rev", &revision.to_string()],
        "required revision has been compacted",
    );
    ctl.prints(&["get", "a/1"], "a/1\neins");
}

fn transactions(ctl: &Etcdctl<'_>) {
    let swap = "value(\"a/1\") = \"eins\"\n\nput a/1 yksi\nget a/1\n\nget a/2\n\n";
    let taken = ctl.run(&["txn"], swap);
    assert_eq!(String::from_utf8_lossy(&taken.stdout), "SUCCESS\n\nOK\n\na/1\nyksi\n", "{taken:?}");
    let refused = ctl.run(&["txn"], swap);
    assert_eq!(String::from_utf8_lossy(&refused.stdout), "FAILURE\n\na/2\ntwo\n", "{refused:?}");
}

fn deletes(ctl: &Etcdctl<'_>) {
    ctl.prints(&["del", "a/3", "--prev-kv"], "1\na/3\nthree");
    ctl.prints(&["del", "a/3"], "0");
    ctl.prints(&["del", "a/", "--prefix"], "2");
    ctl.prints(&["get", "a/", "--prefix"], "");
}

fn status_and_members(ctl: &Etcdctl<'_>, server: &Server) {
    let status = &ctl.json(&["endpoint", "status"])[0];
    assert_eq!(status["Endpoint"].as_str(), Some(ctl.endpoint.as_str()));
    assert_ne!(status["Status"]["leader"].as_u64(), Some(0));
    let members = ctl.json(&["member", "list"]);
    let members = members["members"].as_array().expect("members");
    let names: Vec<&str> = members.iter().filter_map(|member| member["name"].as_str()).collect();
    assert_eq!(members.len(), 3);
    assert!(["n1", "n2", "n3"].iter().all(|name| names.contains(name)), "{names:?}");
    let urls: Vec<&str> = members.iter().filter_map(|m| m["clientURLs"][0].as_str()).collect();
    assert!(urls.contains(&format!("http://{}", server.endpoint()).as_str()), "{urls:?}");
    let healthy = ctl.run(&["endpoint", "health"], "");
    assert!(healthy.status.success(), "{healthy:?}");
}

#[test]
#[ignore = "needs etcd-3.5, etcd-3.7, etcdctl"]
fn etcdctl_works_against_each_of_three_nodes() {
    with_each_version(|program| {
        let cluster = Cluster::start(3, &[]);
        for server in &cluster.servers {
            let ctl = Etcdctl::new(program, server);
            reads_and_writes(&ctl);
            history(&ctl);
            transactions(&ctl);
            deletes(&ctl);
            status_and_members(&ctl, server);
        }
    });
}

fn manages_users(ctl: &Etcdctl<'_>) {
    ctl.prints(&["user", "add", "root:r"], "User root created");
    ctl.prints(&["user", "add", "ann:a"], "User ann created");
    ctl.prints(&["role", "add", "reader"], "Role reader created");
    ctl.prints(
        &["role", "grant-permission", "reader", "read", "a/", "--prefix"],
        "Role reader updated",
    );
    ctl.prints(&["user", "grant-role", "ann", "reader"], "Role reader is granted to user ann");
    ctl.prints(&["user", "grant-role", "root", "root"], "Role root is granted to user root");
    ctl.prints(&["auth", "enable"], "Authentication Enabled");
}

fn requests_as_users(ctl: &Etcdctl<'_>) {
    let root = ["--user", "root:r"];
    let ann = ["--user", "ann:a"];
    let by = |user: [&'static str; 2], rest: &[&'static str]| [&user[..], rest].concat();
    ctl.prints(&by(root, &["put", "a/1", "one"]), "OK");
    ctl.prints(&by(ann, &["get", "a/1"]), "a/1\none");
    ctl.fails(&by(ann, &["put", "a/1", "two"]), "permission denied");
    ctl.prints(&by(ann, &["alarm", "list"]), "");
    ctl.reports(&by(ann, &["endpoint", "health"]), "is healthy");
    ctl.fails(&by(ann, &["get", "b"]), "permission denied");
    ctl.fails(&["get", "a/1"], "user name is empty");
    ctl.fails(&["--user", "ann:wrong", "get", "a/1"], "authentication failed");
    ctl.prints(&by(root, &["user", "list"]), "ann\nroot");
    ctl.prints(&by(root, &["role", "list"]), "reader");
    ctl.prints(&by(ann, &["user", "get", "ann"]), "User: ann\nRoles: reader");
    let role = "Role reader\nKV Read:\n\t[a/, a0) (prefix a/)\nKV Write:";
    ctl.prints(&by(ann, &["role", "get", "reader"]), role);
}

#[test]
#[ignore = "needs etcd-3.5, etcd-3.7, etcdctl"]
fn etcdctl_manages_users_and_authenticates_on_each_node() {
    // Each login hashes a password within etcdctl's timeout, so the versions take turns.
    for program in &versions() {
        let cluster = Cluster::start(3, &[]);
        let ctl = |server: &Server| Etcdctl::new(program, server);
        manages_users(&ctl(&cluster.servers[0]));
        for server in &cluster.servers {
            requests_as_users(&ctl(server));
        }
        let first = ctl(&cluster.servers[0]);
        let root = ["--user", "root:r"];
        let changed =
            first.run(&["--user=root:r", "user", "passwd", "ann", "--interactive=false"], "b\n");
        assert!(changed.status.success(), "{changed:?}");
        first.prints(&["--user=ann:b", "get", "a/1"], "a/1\none");
        for (rest, printed) in [
            (
                &["role", "revoke-permission", "reader", "a/", "a0"][..],
                "Permission of range [a/, a0) is revoked from role reader",
            ),
            (&["user", "revoke-role", "ann", "reader"], "Role reader is revoked from user ann"),
            (&["role", "delete", "reader"], "Role reader deleted"),
            (&["user", "delete", "ann"], "User ann deleted"),
            (&["auth", "disable"], "Authentication Disabled"),
        ] {
            first.prints(&[&root[..], rest].concat(), printed);
        }
        first.prints(&["get", "a/1"], "a/1\none");
    }
}

#[test]
#[ignore = "needs etcd-3.5, etcd-3.7, etcdctl"]
fn etcdctl_adds_promotes_moves_and_removes_members() {
    with_each_version(|program| {
        let mut cluster = Cluster::start(1, &[]);
        let newcomer = cluster.plan_joining_node("n2", &[]);
        let url = format!("http://127.0.0.1:{}", cluster.servers[newcomer].peer);
        let first = Etcdctl::new(program, &cluster.servers[0]);
        let added = first.run(&["member", "add", "n2", "--learner", "--peer-urls", &url], "");
        let printed = String::from_utf8_lossy(&added.stdout).into_owned();
        assert!(added.status.success() && printed.contains("ETCD_INITIAL_CLUSTER="), "{added:?}");
        let members = first.json(&["member", "list"]);
        let learner = &members["members"].as_array().expect("members")[..];
        let learner = learner.iter().find(|member| member["isLearner"] == true).expect("it exists");
        let id = format!("{:x}", learner["ID"].as_u64().expect("a number"));
        first.fails(&["member", "promote", &id], "in sync with leader");
        let member = |what: &[&str]| {
            let output = first.run(&[&["member"], what].concat(), "");
            assert!(output.status.success(), "{what:?}: {output:?}");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let printed = member(&["update", &id, "--peer-urls", &url]);
        assert!(printed.contains(&format!("{id} updated in cluster")), "{printed}");

        cluster.servers[newcomer].start();
        cluster.servers[newcomer].wait_until_ready();
        let start = std::time::Instant::now();
        while !first.run(&["member", "promote", &id], "").status.success() {
            assert!(start.elapsed() < support::TEST_TIMEOUT, "the learner was not promoted");
        }
        let printed = first.run(&["move-leader", &id], "");
        let printed = String::from_utf8_lossy(&printed.stdout).into_owned();
        assert!(printed.contains("transferred from") && printed.contains(&id), "{printed}");
        first.prints(&["put", "a", "b"], "OK");
        let printed = member(&["remove", &id]);
        assert!(printed.contains(&format!("{id} removed from cluster")), "{printed}");
        first.fails(&["member", "remove", &id], "member not found");
        first.prints(&["get", "a"], "a\nb");
    });
}

#[test]
#[ignore = "needs etcd-3.5, etcd-3.7, etcdctl"]
fn etcdctl_mirrors_existing_and_new_keys() {
    with_each_version(|program| {
        let clusters = [Cluster::start(3, &[]), Cluster::start(1, &[])];
        let [source, copy] =
            clusters.each_ref().map(|cluster| Etcdctl::new(program, &cluster.servers[0]));
        source.prints(&["put", "a/1", "one"], "OK");
        source.prints(&["put", "a/2", "two"], "OK");
        let mut mirror = source.command(&["make-mirror", "--prefix", "a/", &copy.endpoint]);
        let _mirror = support::Process::spawn(mirror.stdout(Stdio::null()));
        let shows = |expected: &str| {
            wait_until(expected, || {
                let output = copy.run(&["get", "a/", "--prefix"], "");
                String::from_utf8_lossy(&output.stdout).trim_end() == expected
            });
        };
        shows("a/1\none\na/2\ntwo");
        source.prints(&["del", "a/1"], "1");
        source.prints(&["put", "a/3", "three"], "OK");
        shows("a/2\ntwo\na/3\nthree");
    });
}

fn leases_and_watches(ctl: &Etcdctl<'_>) {
    let granted = ctl.reports(&["lease", "grant", "600"], "granted with TTL(600s)");
    let lease = granted.split(' ').nth(1).expect("the lease ID");
    let put = ctl.json(&["put", "leased", "one", "--lease", lease]);
    let revision = put["header"]["revision"].to_string();
    let watch = Background::of(ctl.command(&["watch", "leased", "--rev", &revision]));
    ctl.reports(&["lease", "list"], lease);
    ctl.reports(&["lease", "keep-alive", "--once", lease], "keepalived with TTL(600)");
    ctl.reports(&["lease", "timetolive", "--keys", lease], "attached keys([leased])");
    ctl.reports(&["lease", "revoke", lease], "revoked");
    assert_eq!([(); 5].map(|()| watch.line()), ["PUT", "leased", "one", "DELETE", "leased"]);
}

fn locks_and_elections(ctl: &Etcdctl<'_>) {
    ctl.prints(&["lock", "door", "echo", "inside"], "inside");
    let candidate = Background::of(ctl.command(&["elect", "chair", "ann"]));
    let elected = [candidate.line(), candidate.line()];
    assert_eq!(elected[1], "ann");
    let observer = Background::of(ctl.command(&["elect", "--listen", "chair"]));
    assert_eq!([observer.line(), observer.line()], elected);
}

fn maintenance(ctl: &Etcdctl<'_>) {
    wait_until("the member has a client URL", || {
        ctl.json(&["member", "list"])["members"][0]["clientURLs"].is_array()
    });
    ctl.reports(&["endpoint", "status", "--cluster"], ", 3.7.4, ");
    ctl.reports(&["endpoint", "health", "--cluster"], "is healthy");
    ctl.reports(&["endpoint", "hashkv", "--cluster"], &ctl.endpoint);
    ctl.reports(&["defrag", "--cluster"], "Finished defragmenting");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("snapshot.db").display().to_string();
    ctl.reports(&["snapshot", "save", &file], "Snapshot saved");
}

/// The quota has room for small writes, but not for the second large one.
fn alarms(ctl: &Etcdctl<'_>) {
    let large = "x".repeat(60_000);
    ctl.prints(&["put", "large", &large], "OK");
    ctl.fails(&["put", "large", &large], "database space exceeded");
    ctl.reports(&["alarm", "list"], "alarm:NOSPACE");
    ctl.reports(&["endpoint", "status"], "alarm:NOSPACE");
    ctl.reports(&["alarm", "disarm"], "alarm:NOSPACE");
    ctl.prints(&["alarm", "list"], "");
}

#[test]
#[ignore = "needs etcd-3.5, etcd-3.7, etcdctl"]
fn etcdctl_uses_leases_watches_locks_elections_and_maintenance() {
    with_each_version(|program| {
        let cluster = Cluster::start(1, &["--quota", "100KiB"]);
        let ctl = Etcdctl::new(program, &cluster.servers[0]);
        leases_and_watches(&ctl);
        locks_and_elections(&ctl);
        maintenance(&ctl);
        alarms(&ctl);
    });
}

#[test]
#[ignore = "needs etcd-3.5, etcd-3.7, etcdctl"]
fn etcdctl_checks_the_scale_of_data() {
    with_each_version(|program| {
        let cluster = Cluster::start(1, &[]);
        let ctl = Etcdctl::new(program, &cluster.servers[0]);
        ctl.reports(&["check", "datascale", "--load=s"], "PASS: Approximate system memory used");
    });
}

/// The check takes a minute.
#[test]
#[ignore = "needs etcd-3.7, soak"]
fn etcdctl_checks_the_performance() {
    let cluster = Cluster::start(1, &[]);
    let etcdctl = need("etcd-3.7").path("etcdctl");
    let output =
        Etcdctl::new(&etcdctl, &cluster.servers[0]).run(&["check", "perf", "--load=s"], "");
    // Its verdict depends on the machine.
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("writes/s") && !report.contains("too many errors"), "{output:?}");
}
