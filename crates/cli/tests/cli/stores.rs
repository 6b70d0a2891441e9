//! Which store a command acts on, and with which TLS settings and login.

use althing_conformance::servers;
use althing_testbed::free_port;
use serde_json::Value;

use crate::support::{Background, Cluster, Site, code, feed, stderr, wait_until};

#[test]
fn a_flag_beats_a_variable_and_deletions_name_their_store() {
    let site = Site::new();
    let cluster = Cluster::start(1, &[]);
    let address = cluster.endpoints();
    site.prints("queue send mail kept");
    site.prints(&format!("queue send mail lost --engine etcd://{address}"));
    let purged = site.feed(&format!("queue purge mail --endpoints {address}"), "");
    assert!(site.prints("queue peek mail").contains("kept"));
    assert_eq!(stderr(&purged), format!("store: etcd://{address} (--endpoints)\n"));
    site.prints("outbox init");
    let pruned = stderr(&site.feed("outbox prune --older-than 1d", ""));
    assert!(pruned.contains("store: sqlite:"), "{pruned}");

    site.prints(&format!("--engine etcd://{address} kv put key value"));
    let on_cluster = |line, options| {
        let url = format!("etcd://{address}{options}");
        feed(site.command(line, "").env("ALTHING_ENGINE", url), b"")
    };
    for line in [
        "server status",
        "server health",
        "server member list",
        "server lease list",
        "job list",
        "txn list",
    ] {
        assert_eq!(code(&on_cluster(line, "")), Some(0), "{line}");
    }
    site.prints(&format!("kv put key other --engine etcd://{address}?prefix=app"));
    assert_eq!(on_cluster("kv get app/key", "").stdout, b"other");
    assert_eq!(code(&on_cluster("kv watch key --revision 1", "?prefix=app")), Some(2));
    for (line, exit) in [
        ("kv del key", 0),
        ("kv get key", 3),
        ("kv get key -o json", 3),
        ("queue delete mail -o json", 0),
        ("job failed absent", 3),
        ("fetch absent --wait 10ms", 5),
    ] {
        let output = on_cluster(line, "");
        let is_named = stderr(&output).contains(&format!("etcd://{address} (ALTHING_ENGINE)"));
        assert!(is_named && code(&output) == Some(exit), "{line}: {output:?}");
    }
}

#[test]
fn without_a_named_store_the_reports_see_the_jobs() {
    const UNNAMED: &str = "unset ALTHING_ENGINE; export XDG_STATE_HOME=$PWD;";
    let site = Site::new();
    let enter = |line: &str| site.enter(&format!("{UNNAMED} {line}"));
    // `$PWD` has no symbolic links, and the temporary folder of macOS has one.
    let folder = site.path("").canonicalize().expect("it exists");
    let file = format!("sqlite:{}", folder.join("althing/jobs.db").display());
    let commands_elsewhere = |variables: &str| {
        let (_, shown, _) = enter(&format!("{variables} althing engine show -o json"));
        let shown: Value = serde_json::from_str(&shown).expect("JSON");
        (shown["url"] == *file, shown["except"][0]["commands"].to_string())
    };

    let (is_file, elsewhere) = commands_elsewhere("");
    assert!(is_file && elsewhere.contains("lock") && elsewhere.contains("doctor"), "{elsewhere}");
    assert!(!site.path("althing").exists());

    enter("althing run demo -- false ::: 1");
    let (exit, findings, notes) = enter("althing doctor");
    assert!(notes.contains("127.0.0.1:2379 is not checked"), "{notes}");
    assert!(exit == Some(1) && findings.contains("job_failed\tdemo"), "{findings}");
    assert!(enter("althing doctor -o table").1.contains("`althing job retry NAME`"));
    let _worker =
        Background::of(site.shell(&format!("{UNNAMED} exec althing work --machine beta")));
    wait_until("the worker is listed", || enter("althing worker list").1.contains("beta"));
    let (is_file, elsewhere) = commands_elsewhere("");
    assert!(is_file && elsewhere.contains("lock") && !elsewhere.contains("doctor"), "{elsewhere}");

    for (variables, expected) in [
        ("ALTHING_ENGINE=redis://a", "null"),
        ("ALTHING_ENDPOINTS=a", "null"),
        ("ETCDCTL_ENDPOINTS=a", r#"["run","work","job"]"#),
        ("ALTHING_ENGINE=redis://a ALTHING_ENDPOINTS=b", r#"["kv","server"]"#),
    ] {
        assert_eq!(commands_elsewhere(variables), (false, expected.to_owned()), "{variables}");
    }
}

/// The default address belongs to the machine, so this takes a network of its own.
#[test]
#[cfg(feature = "servers")]
#[ignore = "needs ip, root"]
fn an_open_port_changes_no_store_and_a_lock_never_takes_the_local_file() {
    let site = Site::new();
    let script = "
        ip link set lo up
        unset ALTHING_ENGINE; export XDG_STATE_HOME=$PWD
        althing run demo -- false ::: 1 2> /dev/null
        althing lock a -- true; echo without a cluster $?
        althing server serve --quiet & trap 'kill $!' EXIT
        for _ in $(seq 600); do althing server health && break; sleep 0.1; done > /dev/null 2>&1
        althing lock a -- althing lock show a --endpoints 127.0.0.1; echo with a cluster $?
        althing doctor
        ALTHING_ENGINE=sqlite:keys.db althing kv put key named
        althing kv get key --engine sqlite:keys.db";
    std::fs::write(site.path("script"), script).expect("written");

    let (_, printed, messages) = site.enter("unshare --net bash script");
    for part in ["without a cluster 5", "with a cluster 0", "job_failed\tdemo", "named"] {
        assert!(printed.contains(part), "{part}: {printed}{messages}");
    }
    assert!(messages.contains("--engine sqlite:althing.db"), "{messages}");
}

#[test]
fn tls_and_a_login_take_effect_beside_an_engine() {
    let site = Site::new();
    let cluster = Cluster::start(1, &[]);
    let run = |line: &str| {
        site.feed(&format!("{line} --engine etcd://{}", cluster.endpoints()), "hunter2\n")
    };
    site.prints("server certificate authority --folder .");
    assert_ne!(code(&run("queue send mail a --cacert ca.crt --timeout 1s")), Some(0));
    for line in [
        "server user add root --new-password-file -",
        "server user grant-role root root",
        "server auth enable",
    ] {
        let output = run(line);
        assert!(output.status.success(), "{line}: {output:?}");
    }
    assert_eq!(code(&run("queue send mail a")), Some(8));
    let output = run("queue purge mail --if-exists --user root --password-file -");
    assert!(output.status.success() && !stderr(&output).contains("hunter2"), "{output:?}");
}

#[test]
fn a_flag_without_an_effect_stops_the_command() {
    let site = Site::new();
    let closed = format!("127.0.0.1:{}", free_port());
    for line in [
        "queue list --cacert ca.crt",
        "job --user app",
        "outbox init --from sqlite:a.db --cacert ca.crt",
        &format!("outbox init --from sqlite:a.db --endpoints {closed}"),
        &format!("txn orphans --database a=postgres://{closed}/a --cacert ca.crt"),
        &format!("kv get a --endpoints {closed} --password-file -"),
        "serve --check --cert node.crt",
        "schema postgres --engine sqlite:a.db",
    ] {
        let output = site.feed(line, "");
        let is_refused = code(&output) == Some(2) && stderr(&output).contains("has no effect");
        assert!(is_refused, "{line}: {output:?}");
    }
}

#[tokio::test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_variable_of_libpq_takes_effect_or_stops_the_command() {
    let server = servers::postgres().expect("it is installed");
    althing_conformance::connect(&server.url()).await;
    for (variable, value, succeeds) in [
        ("PGCHANNELBINDING", "prefer", true),
        ("PGCHANNELBINDING", "require", false),
        ("PGGSSENCMODE", "disable", true),
        ("PGREQUIRESSL", "1", false),
        ("PGREQUIRESSL", "no", true),
        ("PGREQUIREAUTH", "scram-sha-256", false),
        ("PGSSLCRL", "without-a-root-certificate.pem", true),
    ] {
        let mut command = crate::support::althing();
        command.args(["lock", "a", "--engine", &server.url(), "--", "true"]).env(variable, value);
        let output = command.output().expect("it starts");
        assert_eq!(output.status.success(), succeeds, "{variable}={value}: {output:?}");
    }
}

#[test]
fn a_damaged_default_revocation_list_of_libpq_gets_a_warning() {
    let (code, _, errors) = Site::new().enter(&format!(
        "althing server certificate authority --folder .postgresql; \
         cp .postgresql/{{ca,root}}.crt; \
         echo damaged >.postgresql/root.crl; \
         HOME=$PWD althing kv get a --engine postgres://127.0.0.1:{}/a",
        free_port()
    ));
    assert!(code == Some(5) && errors.contains("root.crl"), "{errors}");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs etcd"]
fn no_member_is_added_to_etcd() {
    let etcd = servers::etcd().expect("it is installed");
    let site = Site::new();
    let member = format!("--endpoints {} --timeout 1m server member", etcd.addresses()[0]);
    let list = || site.feed(&format!("{member} list"), "");
    wait_until("etcd lists its members", || code(&list()) == Some(0));

    let refused = site.feed(&format!("{member} add new --peer 127.0.0.1:{}", free_port()), "");

    assert_eq!(code(&refused), Some(2), "{refused:?}");
    assert!(stderr(&refused).contains("etcdctl member add"), "{refused:?}");
    assert_eq!(String::from_utf8_lossy(&list().stdout).lines().count(), etcd.addresses().len());
}
