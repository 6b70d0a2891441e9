//! Opens the data folders, backups, decision logs and fetched copies of a release.

use std::fs;

use althing_conformance::dumps;

use super::{Release, for_releases};
use crate::support::{Background, Cluster, Site, althing, code, feed};

/// Starts a node on the folder in `NAME.tar.gz`.
pub(super) fn start_node(release: Release, name: &str, arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::plan(1, arguments);
    dumps::extract(&release.file(&format!("{name}.tar.gz")), &cluster.servers[0].data);
    cluster.start_all();
    cluster
}

for_releases!(a_data_folder_and_a_backup_open []);
fn a_data_folder_and_a_backup_open(release: Release) {
    for consensus in ["raft", "paxos"] {
        let mut cluster = start_node(release, consensus, &["--consensus", consensus]);
        assert_has_keys_and_users(&cluster, true);
        assert!(cluster.servers[0].files().join("identity").exists(), "the node is in `member`");
        cluster.servers[0].kill();
        cluster.start_all();
        assert_has_keys_and_users(&cluster, true);

        let mut restored = Cluster::plan(1, &[]);
        let backup = restored.servers[0].data.with_extension("backup");
        let bytes = dumps::unzip(&release.file(&format!("{consensus}.backup.gz")));
        fs::write(&backup, bytes).expect("it is writable");
        let mut restore = althing();
        restore.args(["server", "snapshot", "restore"]).arg(backup);
        let output = feed(restore.args(&restored.servers[0].arguments()[1..]), b"");
        assert!(output.status.success(), "{output:?}");
        restored.start_all();
        // A restore compacts, so that watchers notice it.
        assert_has_keys_and_users(&restored, false);
    }
}

fn assert_has_keys_and_users(cluster: &Cluster, has_history: bool) {
    let site = Site::new();
    let run = |user: &str, line: &str| {
        let login = format!("--endpoints {} --user {user}", cluster.endpoints());
        let output = feed(
            site.command(&format!("{line} {login}"), "").env("ALTHING_PASSWORD", "secret"),
            b"",
        );
        (code(&output), String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };

    assert_eq!(run("ann", "kv get count"), (Some(0), "30".to_owned()));
    if has_history {
        assert_eq!(run("ann", "kv get count --revision 10"), (Some(0), "9".to_owned()));
    }
    assert_ne!(run("ann", "kv get count --revision 9").0, Some(0), "it is compacted");
    assert_eq!(run("ann", "kv get leased").0, Some(8));
    assert_eq!(run("root", "kv get gone").0, Some(3));

    let lease = run("root", "server lease list").1;
    let lease = lease.split_whitespace().next().expect("there is a lease");
    assert!(run("root", &format!("server lease show {lease} --keys")).1.contains("leased"));
}

for_releases!(a_decided_commit_is_finished
    [#[cfg(feature = "servers")] #[ignore = "needs mariadb, postgres"]]);
fn a_decided_commit_is_finished(release: Release) {
    let site = Site::new();
    let postgres = dumps::load("postgres", &release.folder());
    let cluster = start_node(release, "althing", &[]);
    dumps::extract(&release.file("decisions.tar.gz"), &site.path("decisions"));
    let mut logs = vec![
        ("file", "file:decisions".to_owned()),
        ("althing", format!("etcd://{}/shop", cluster.endpoints())),
    ];
    let mariadb = release.is_since("53f0baca").then(|| dumps::load("mariadb", &release.folder()));
    if let Some(mariadb) = &mariadb {
        logs.extend([("postgres", postgres.url()), ("mariadb", mariadb.url())]);
    }

    let sql = |script: &str| dumps::run_sql("postgres", &postgres, script.as_bytes());
    for (name, log) in logs {
        let branches = release.fact(&format!("{name} branches"));
        for branch in branches.as_array().expect("a list").iter().filter_map(|it| it.as_str()) {
            sql(&format!(
                "BEGIN; INSERT INTO paid VALUES ('{name}'); PREPARE TRANSACTION '{branch}'"
            ));
        }

        let url = postgres.url();
        site.prints(&format!("txn sweep --log {log} --database bank={url} --database shop={url}"));
        sql(&format!(
            "DO $$ BEGIN ASSERT (SELECT count(*) FROM paid WHERE log = '{name}') = 2; END $$"
        ));
    }
}

for_releases!(a_fetched_copy_is_replaced [] of_595b72c4 of_53f0baca of_2974415f);
fn a_fetched_copy_is_replaced(release: Release) {
    let site = Site::new();
    dumps::extract(&release.file("share.tar.gz"), &site.path("copies"));
    site.bash("mkdir model; echo 2 > model/weights");
    let _source = Background::of(site.command("share model model", ""));

    // Without a receipt, only the receiver can say that the files may go.
    let owner = if release.is_since("53f0baca") { "" } else { " --as model" };
    site.prints(&format!("fetch model copies/model --replace --wait 1m{owner}"));
    assert_eq!(site.file("copies/model/model/weights"), "2\n");
}
