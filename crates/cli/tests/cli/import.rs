//! Moves a filled etcd to Althing and back, and compares every field on the way.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use althing_etcd_api::{authpb, etcdserverpb as pb, mvccpb};
use althing_etcd_client::{Channel, Client, Connector, Rotation, User};
use althing_testbed::{Member, Node, clean_command, is_soak, need, program};
use futures_util::{StreamExt as _, stream};
use pb::auth_client::AuthClient;
use pb::kv_client::KvClient;
use pb::lease_client::LeaseClient;
use pb::request_op::Request as Operation;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{
    self, Cluster, Server, TEST_TIMEOUT, althing, code, http_get, stderr, wait_until,
};

const KEYS: usize = 100_000;
const ROOT: &str = "--user=root:root password";

#[tokio::test]
#[ignore = "needs etcd, etcdctl"]
async fn etcd_3_4_moves_here_and_back() {
    move_here_and_back(Tools::of_3_4(), key_count()).await;
}

#[tokio::test]
#[ignore = "needs etcd-3.5"]
async fn etcd_3_5_moves_here_and_back() {
    let tools = Tools::of("etcd-3.5");
    move_here_and_back(tools, key_count()).await;
}

#[tokio::test]
#[ignore = "needs etcd-3.6, soak"]
async fn etcd_3_6_moves_here_and_back() {
    let tools = Tools::of("etcd-3.6");
    move_here_and_back(tools, KEYS / 10).await;
}

#[tokio::test]
#[ignore = "needs etcd-3.7"]
async fn etcd_3_7_moves_here_and_back() {
    let tools = Tools::of("etcd-3.7");
    move_here_and_back(tools, KEYS / 10).await;
}

fn key_count() -> usize {
    if is_soak() { KEYS } else { KEYS / 10 }
}

async fn move_here_and_back(tools: Tools, keys: usize) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name| folder.path().join(name).display().to_string();
    let (member, etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
    let endpoint = member.endpoint();
    fill(&tools, &endpoint, keys).await;
    let original = Contents::of(&endpoint).await;
    assert!(original.keys.len() > keys * 9 / 10 && original.events.len() > keys);

    tools.etcdctl(&endpoint, &[ROOT, "snapshot", "save", &path("etcd.db")]);
    let from_file = import_and_start(&path("etcd.db"), 1);
    Contents::of(&from_file.endpoints()).await.assert_equals(&original);
    drop(from_file);

    follow_while_changing(&tools, &endpoint, &folder).await;
    let changed = Contents::of(&endpoint).await;
    assert!(changed.revision > original.revision && changed.leases != original.leases);
    drop(etcd);
    let followed = import_and_start(&path("followed"), 3);
    let here = followed.servers[2].endpoint();
    Contents::of(&here).await.assert_equals(&changed);
    tools.etcdctl(&here, &["--user=reader:second password", "put", "key/reader", "1"]);

    tools.etcdctl(&here, &[ROOT, "user", "add", "newcomer:password"]);
    let last = Contents::of(&here).await;
    tools.etcdctl(&here, &[ROOT, "snapshot", "save", &path("back.db")]);
    drop(followed);
    let status = succeeds(althing().args(["server", "snapshot", "status", &path("back.db")]));
    assert!(stderr(&status).ends_with("in etcd: newcomer\n"), "{status:?}");
    let (back, _etcd) =
        tools.restore_etcd(&path("back.db"), Member::new("back", folder.path()), &[]);
    Contents::of(&back.endpoint()).await.assert_equals(&last);
    // etcd rebalances and splits the imported pages.
    let revision = (last.revision + 2).to_string();
    for command in ["del --prefix key/", "put new 1", &format!("compact --physical {revision}")] {
        let words: Vec<_> = [ROOT].into_iter().chain(command.split(' ')).collect();
        tools.etcdctl(&back.endpoint(), &words);
    }
}

#[test]
#[ignore = "needs etcd, etcdctl"]
fn a_data_folder_is_imported_only_if_it_holds_every_write() {
    let etcd = program("etcd");
    let etcdctl = program("etcdctl");
    let tools = Tools { etcd, etcdutl: etcdctl.clone(), etcdctl };
    let mut cluster = Cluster::plan(1, &[]);
    let member = Member::new("etcd", cluster.servers[0].data.parent().expect("it has a parent"));
    let (member, mut etcd) = tools.start_etcd(member);
    let source = member.data.display().to_string();
    let database = member.data.join("member/snap/db");
    cluster.servers[0].move_data(member.data.clone());
    let is_refused = |reason: &str| {
        let output = import(&source, &cluster, 0).output().expect("the binary starts");
        assert!(code(&output) == Some(1) && stderr(&output).contains(reason), "{output:?}");
    };
    tools.etcdctl(&member.endpoint(), &["put", "key", "first"]);
    is_refused("etcd is running");
    stop(&mut etcd);
    let outdated = fs::read(&database).expect("readable");
    etcd.start();
    wait_for_etcd(&member);
    tools.etcdctl(&member.endpoint(), &["put", "key", "second"]);
    let copy = import_and_start(&format!("etcd://{}", member.endpoint()), 1);
    assert_eq!(tools.etcdctl(&copy.endpoints(), &["get", "key"]), "key\nsecond\n");
    stop(&mut etcd);

    // After a crash the database is behind the log.
    let current = fs::read(&database).expect("readable");
    fs::write(&database, outdated).expect("writable");
    is_refused("writes that the database lacks");
    fs::write(&database, &current).expect("writable");
    succeeds(&mut import(&source, &cluster, 0));
    is_refused("not empty");
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready();
    assert_eq!(tools.etcdctl(&cluster.endpoints(), &["get", "key", "--rev=2"]), "key\nfirst\n");
    let kept = set_aside(&member).join("member/snap/db");
    assert!(fs::read(kept).expect("readable") == current, "etcd's files are unchanged");
}

/// A crash leaves the log with an older database. Each change is the only one that it lacks.
#[test]
#[ignore = "needs etcd, etcd-3.5, etcd-3.7, etcdctl"]
fn a_crashed_folder_is_refused_whatever_change_its_database_lacks() {
    for tools in Tools::of_each_version() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (member, mut etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
        let endpoint = member.endpoint();
        let database = member.data.join("member/snap/db");
        let grant = |id: i64| {
            let body = format!(r#"{{"ID": {id}, "TTL": 3600}}"#);
            let response = support::http(member.client, "POST", "/v3/lease/grant", &body);
            assert_eq!(response.expect("a response").0, 200);
        };
        let status = || {
            let output =
                althing().args(["server", "snapshot", "status"]).arg(&member.data).output();
            output.expect("the binary starts")
        };
        grant(1);
        tools.script(&endpoint, &["put leased 1 --lease=1", "put key 1", "role add reader"]);
        tools.script(&endpoint, &["user add root:secret", "user grant-role root root"]);
        tools.script(&endpoint, &["user grant-role root reader"]);
        stop(&mut etcd);
        for change in [
            "grant",
            "lease revoke 2",
            "lease revoke 1",
            "compact 3",
            "user revoke-role root reader",
            "auth enable",
            "auth disable --user=root:secret",
        ] {
            let outdated = fs::read(&database).expect("readable");
            etcd.start();
            wait_for_etcd(&member);
            match change {
                "grant" => grant(2),
                _ => tools.script(&endpoint, &[change]),
            }
            if change != "auth enable" {
                // Reads of users pass through the log too.
                tools.script(&endpoint, &["user list", "user get root", "alarm list"]);
            }
            stop(&mut etcd);
            let clean = status();
            let case = format!("{change} on {}", tools.etcd.display());
            assert_eq!(code(&clean), Some(0), "{case}: {clean:?}");
            let current = fs::read(&database).expect("readable");
            fs::write(&database, outdated).expect("writable");
            assert!(stderr(&status()).contains("that the database lacks"), "{case}");
            fs::write(&database, current).expect("writable");
        }
    }
}

#[test]
#[ignore = "needs etcd-3.7"]
fn a_log_in_another_folder_must_be_linked_and_is_then_compared() {
    let tools = Tools::of("etcd-3.7");
    let cluster = Cluster::plan(1, &[]);
    let member = Member::clone(&cluster.servers[0]);
    let log = member.data.with_extension("wal");
    let file = member.data.with_extension("db");
    let mut command = member.etcd_command(&tools.etcd, std::slice::from_ref(&member), "http");
    command.arg("--backend-batch-interval=1h").arg("--wal-dir").arg(&log);
    let mut etcd = member.node(command);
    let file = file.display().to_string();
    etcd.start();
    wait_for_etcd(&member);
    tools
        .script(&member.endpoint(), &["put key 1", &format!("snapshot save {file}"), "put late 1"]);
    is_refused(althing_as_etcd(&member, &cluster.servers).arg("--check"), "symbolic link");
    is_refused(import(&file, &cluster, 0).arg("--dry-run"), "symbolic link");
    etcd.kill();
    is_refused(&mut import(&file, &cluster, 0), "symbolic link");
    std::os::unix::fs::symlink(&log, member.data.join("member/wal")).expect("a new link");
    is_refused(import(&file, &cluster, 0).arg("--dry-run"), "differ at the key `late`");
    is_refused(&mut import(&file, &cluster, 0), "differ at the key `late`");
    etcd.start();
    wait_for_etcd(&member);
}

#[test]
#[ignore = "needs etcd-3.5"]
fn a_snapshot_without_its_hash_needs_skip_hash_check() {
    let tools = Tools::of("etcd-3.5");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (member, _etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
    let file = folder.path().join("etcd.db").display().to_string();
    tools.script(&member.endpoint(), &["put key value", &format!("snapshot save {file}")]);
    let whole = fs::read(&file).expect("readable");
    let cut = &whole[..whole.len() - 32];
    for (bytes, reason) in [(cut, "--skip-hash-check"), (&[cut, &[0; 32]].concat(), "mismatch")] {
        fs::write(&file, bytes).expect("writable");
        for words in ["import", "snapshot restore", "snapshot status"] {
            let mut command = althing();
            let here = tempfile::tempdir().expect("a folder");
            command.current_dir(&here).arg("server").args(words.split(' ')).arg(&file);
            let refused = command.output().expect("the binary starts");
            assert!(code(&refused) == Some(1) && stderr(&refused).contains(reason), "{refused:?}");
            let forced = succeeds(command.arg("--skip-hash-check"));
            assert!(stderr(&forced).contains("warning: the hash was not checked"), "{forced:?}");
        }
    }
}

#[test]
#[ignore = "needs etcd-3.7, java"]
fn a_packed_snapshot_is_imported_if_it_is_whole_and_alone() {
    let tools = Tools::of("etcd-3.7");
    let jar = need("java").path("jar");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name).display().to_string();
    let (member, _etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
    tools.script(&member.endpoint(), &["put key value", &format!("snapshot save {}", path("db"))]);
    fs::create_dir(path("__MACOSX")).expect("writable");
    ["notes", "__MACOSX/._db"].iter().for_each(|it| fs::write(path(it), "").expect("writable"));
    for words in ["-cMf one.zip db __MACOSX", "-cMf two.zip db notes"] {
        succeeds(clean_command(&jar).current_dir(&folder).args(words.split(' ')));
    }
    succeeds(clean_command("gzip").arg(path("db")));
    is_refused(
        althing().args(["server", "snapshot", "status", &path("two.zip")]),
        "it holds 2 files",
    );
    for file in ["one.zip", "db.gz"].map(path) {
        let copy = import_and_start(&file, 1);
        assert_eq!(tools.etcdctl(&copy.endpoints(), &["get", "key"]), "key\nvalue\n");
        let bytes = fs::read(&file).expect("readable");
        fs::write(&file, &bytes[..bytes.len() / 2]).expect("writable");
        is_refused(althing().args(["server", "snapshot", "status", &file]), "cannot unpack");
    }
}

#[tokio::test]
#[ignore = "needs etcd-3.7"]
async fn values_beyond_the_default_limit_are_imported_up_to_16_mib() {
    let tools = Tools::of("etcd-3.7");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let members = Member::numbered(1, folder.path());
    let mut command = members[0].etcd_command(&tools.etcd, &members, "http");
    command.arg("--max-request-bytes=33554432");
    let mut etcd = members[0].node(command);
    etcd.start();
    wait_for_etcd(&members[0]);
    let source = format!("etcd://{}", members[0].endpoint());
    let put = async |key: &'static str, bytes: usize| {
        let put =
            pb::PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() };
        KvClient::new(connect(&members[0].endpoint(), None).await)
            .put(put)
            .await
            .expect("etcd takes it");
    };
    put("a", (16 << 20) - 1).await;
    let copy = import_and_start(&source, 1);
    let get = pb::RangeRequest { key: "a".into(), ..Default::default() };
    let found = copy.servers[0].kv().range(get).await.expect("it is readable").into_inner();
    assert_eq!(found.kvs[0].value.len(), (16 << 20) - 1);
    put("b", 16 << 20).await;
    is_refused(import(&source, &Cluster::plan(1, &[]), 0).arg("--dry-run"), "\"b\" exceeds 16 MiB");
}

#[test]
#[ignore = "needs etcd-3.5"]
fn a_store_from_a_bumped_restore_keeps_its_revision() {
    let tools = Tools::of("etcd-3.5");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("etcd.db").display().to_string();
    let (first, _etcd) = tools.start_etcd(Member::new("first", folder.path()));
    tools.script(&first.endpoint(), &["put key value", &format!("snapshot save {file}")]);
    let bump = ["--bump-revision=1000", "--mark-compacted"];
    let (second, _etcd) = tools.restore_etcd(&file, Member::new("second", folder.path()), &bump);
    tools.script(&second.endpoint(), &[&format!("snapshot save {file}")]);
    for source in [file, format!("etcd://{}", second.endpoint())] {
        let copy = import_and_start(&source, 1);
        assert_eq!(tools.etcdctl(&copy.endpoints(), &["get", "--prefix", ""]), "key\nvalue\n");
        let put = tools.etcdctl(&copy.endpoints(), &["put", "new", "1", "-w", "fields"]);
        assert!(put.contains("\"Revision\" : 1003"), "{put}");
    }
}

#[test]
#[ignore = "needs etcd, etcd-3.5, etcd-3.7, etcdctl"]
fn a_rehearsal_beside_a_running_etcd_changes_nothing() {
    for tools in Tools::of_each_version() {
        let cluster = Cluster::plan(1, &[]);
        let (member, _etcd) = tools.start_etcd(Member::clone(&cluster.servers[0]));
        tools.etcdctl(&member.endpoint(), &["put", "key", &"x".repeat(120_000)]);
        (0..9).for_each(|_| tools.script(&member.endpoint(), &["put key --ignore-value"]));
        let check = || {
            let mut command = althing_as_etcd(&member, &cluster.servers);
            command.args(["--check", "--initial-cluster-state=existing"]);
            command
        };
        succeeds(&mut check());
        let refused = [
            "--max-request-bytes=33554432",
            "--auth-token=none",
            "--listen-metrics-urls=ftp://a:1",
        ];
        for flag in refused.map(|it| it.split('=').next().unwrap_or(it)) {
            is_refused(check().args(refused), flag);
        }
        let dry_run = || {
            let mut command = import(&format!("etcd://{}", member.endpoint()), &cluster, 0);
            command.arg("--dry-run");
            command
        };
        let advice = stderr(&succeeds(&mut dry_run()));
        assert!(advice.contains("--quota-backend-bytes to at least 3145728"), "{advice}");
        is_refused(dry_run().arg("--quota=1MiB"), "the keys exceed the quota");
        tools
            .script(&member.endpoint(), &["member add b --learner --peer-urls http://127.0.0.1:1"]);
        let mut alone = althing();
        alone.args([
            "server",
            "import",
            &format!("etcd://{}", member.endpoint()),
            "--dry-run",
            "--data",
        ]);
        is_refused(alone.arg(&member.data), "--initial-cluster is missing");
        assert_eq!(fs::read_dir(&member.data).expect("it exists").count(), 1, "only `member`");
        fs::write(member.data.join("notes"), "").expect("writable");
        is_refused(&mut dry_run(), "not empty");
    }
}

#[test]
#[ignore = "needs etcd-3.5"]
fn a_follower_logs_in_again_when_its_watch_reconnects() {
    let tools = Tools::of("etcd-3.5");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (member, mut etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
    let endpoint = member.endpoint();
    tools.script(&endpoint, &["user add root:a", "user grant-role root root", "auth enable"]);
    let mut command = althing();
    command.args([
        "server",
        "import",
        &format!("etcd://{endpoint}"),
        "--user=root",
        "--timeout=60s",
    ]);
    command.env("ALTHING_PASSWORD", "a").arg("--follow").arg(folder.path().join("followed"));
    let mut import = Node::new(folder.path(), "import", String::new(), command);
    import.start();
    let is_watching = |import: &Node| {
        assert!(!import.log().contains("error:"), "{}", import.log());
        let page = http_get(member.client, "/metrics");
        page.is_some_and(|(_, page)| page.contains("\netcd_debugging_mvcc_watcher_total 1"))
    };
    wait_until("the import watches", || is_watching(&import));
    // This ends the tokens of the user, and the restart ends the stream.
    tools.script(&endpoint, &["auth disable --user=root:a", "auth enable"]);
    etcd.kill();
    etcd.start();
    wait_until("the import watches again", || is_watching(&import));
}

#[test]
#[ignore = "needs etcd, etcd-3.5, etcd-3.7, etcdctl"]
fn a_node_beside_etcds_data_starts_only_after_a_choice() {
    for tools in Tools::of_each_version() {
        let mut cluster = Cluster::plan(1, &[]);
        let folder = cluster.servers[0].data.parent().expect("it has a parent").to_owned();
        let (member, mut etcd) = tools.start_etcd(Member::new("etcd", &folder));
        let data = member.data.display().to_string();
        let file = folder.join("first.db");
        let file = file.display().to_string();
        cluster.servers[0].move_data(member.data.clone());
        tools.script(&member.endpoint(), &["put key first", &format!("snapshot save {file}")]);
        stop(&mut etcd);
        let mut go_back = |lines: &[&str]| {
            etcd.start();
            wait_for_etcd(&member);
            tools.script(&member.endpoint(), lines);
            stop(&mut etcd);
        };
        let serves = |cluster: &mut Cluster, value: &str| {
            cluster.servers[0].start();
            cluster.servers[0].wait_until_ready();
            let got = tools.etcdctl(&cluster.endpoints(), &["get", "key"]);
            assert_eq!(got, format!("key\n{value}\n"));
            cluster.servers[0].kill();
        };
        succeeds(&mut import(&file, &cluster, 0));
        lay_out_as_released(&member);
        go_back(&["put key second"]);
        let mut serve = althing();
        serve.args(cluster.servers[0].arguments());
        for command in [serve, althing_as_etcd(&cluster.servers[0], &cluster.servers[..1])] {
            refuses_to_start(&member, command, 11, "--move-into-member");
        }
        is_refused(&mut import(&data, &cluster, 0), "every file beside `member`");
        for entry in fs::read_dir(&member.data).expect("it exists").flatten() {
            if entry.file_name() != "member" {
                fs::remove_file(entry.path()).expect("Althing has only files there");
            }
        }
        is_refused(&mut import(&file, &cluster, 0), "older than etcd's data");
        succeeds(&mut import(&data, &cluster, 0));
        lay_out_as_released(&member);
        fs::remove_dir_all(member.data.join("member")).expect("the test owns it");
        serves(&mut cluster, "second");
    }
}

#[test]
#[ignore = "needs etcd, etcd-3.5, etcd-3.7, etcdctl"]
fn only_althing_etcd_adopts_a_restored_member_folder() {
    for tools in Tools::of_each_version() {
        let mut native = Cluster::start(1, &[]);
        let file = native.servers[0].data.with_extension("db").display().to_string();
        tools.script(&native.endpoints(), &["put key 1", &format!("snapshot save {file}")]);
        let restore_member = |data: &Path| {
            let restored = data.with_extension("restored");
            let _ = fs::remove_dir_all(data.join("member"));
            let mut restore = etcd_tool(&tools.etcdutl);
            succeeds(restore.args(["snapshot", "restore", &file, "--data-dir"]).arg(&restored));
            fs::create_dir_all(data).expect("the test owns it");
            fs::rename(restored.join("member"), data.join("member")).expect("the test owns it");
            fs::remove_dir_all(restored).expect("the test owns it");
        };
        for cluster in [&mut native, &mut import_and_start(&file, 1)] {
            tools.script(&cluster.endpoints(), &["put key 2"]);
            cluster.servers[0].kill();
            let server = &cluster.servers[0];
            restore_member(&server.data);
            let command = althing_as_etcd(server, &cluster.servers);
            assert!(!server.run_until_exit().status.success());
            let mut node = server.node(command);
            node.start();
            server.wait_until_ready();
            assert_eq!(
                support::prints(&cluster.endpoints(), &["kv", "get", "key", "-o", "raw"]).trim(),
                "1"
            );
        }
    }
}

#[test]
#[ignore = "needs root"]
fn root_adds_nothing_to_the_released_folder_of_another_user() {
    need("root").assert_declared();
    let mut cluster = Cluster::start(1, &[]);
    crate::identity::common_identity(&cluster);
    cluster.servers[0].kill();
    lay_out_as_released(&cluster.servers[0]);
    let data = cluster.servers[0].data.clone();
    std::os::unix::fs::chown(&data, Some(1), None).expect("root may");

    let refusal = stderr(&cluster.servers[0].run_until_exit());
    assert!(refusal.contains("as the user of the service"), "{refusal}");
    assert!(!data.join("member").exists());
}

#[test]
#[ignore = "needs etcd-3.5"]
fn members_that_are_imported_one_by_one_do_not_become_separate_clusters() {
    let tools = Tools::of("etcd-3.5");
    let cluster = Cluster::plan(3, &[]);
    let members: Vec<Member> = cluster.servers.iter().map(|it| Member::clone(it)).collect();
    let start = |member: &Member, command| {
        let mut node = member.node(command);
        node.start();
        node
    };
    let etcd = members.iter().map(|it| start(it, it.etcd_command(&tools.etcd, &members, "http")));
    let mut etcd: Vec<Node> = etcd.collect();
    members.iter().for_each(wait_for_etcd);
    let file = members[0].data.with_extension("db").display().to_string();
    tools.script(&members[0].endpoint(), &["put key value", &format!("snapshot save {file}")]);
    // A member writes its file some time after its log, and this makes it do that now.
    for member in &members {
        tools.script(&member.endpoint(), &["defrag"]);
    }
    etcd.iter_mut().for_each(Node::kill);

    let alone = |words: &str, member: &Member| {
        let mut command = althing();
        command.arg("server").args(words.split(' ')).args([
            &file,
            "--name",
            &member.name,
            "--data",
        ]);
        command.arg(&member.data);
        command
    };
    for (at, words) in ["import", "snapshot restore"].into_iter().enumerate() {
        let member = &members[at];
        is_refused(&mut alone(words, member), "--initial-cluster is missing");
        fs::remove_dir_all(&member.data).expect("the test owns it");
        assert!(stderr(&succeeds(&mut alone(words, member))).contains("had more members"));
        let as_etcd = althing_as_etcd(member, &cluster.servers);
        refuses_to_start(member, as_etcd, 1, "lists several members");
        let mut serve = althing();
        serve.args(cluster.servers[at].arguments());
        refuses_to_start(member, serve, 1, "without all members");
    }

    // A cluster of one that has grown starts with the longer list.
    let first = &members[0];
    let mut node = start(first, althing_as_etcd(first, &cluster.servers[..1]));
    cluster.servers[0].wait_until_ready();
    let add = format!("member add n2 --learner --peer-urls http://{}", members[1].peer_address());
    tools.script(&first.endpoint(), &[&add]);
    node.kill();
    let _node = start(first, althing_as_etcd(first, &cluster.servers[..2]));
    cluster.servers[0].wait_until_ready();
}

/// The import's default cluster token is not that of `althing server etcd`, and only the folder has
/// it.
#[test]
#[ignore = "needs etcd-3.5"]
fn an_imported_member_that_lost_its_data_exits_with_11() {
    let tools = Tools::of("etcd-3.5");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (member, _etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
    let file = folder.path().join("etcd.db").display().to_string();
    tools.script(&member.endpoint(), &["put key value", &format!("snapshot save {file}")]);
    let mut cluster = import_and_start(&file, 3);
    for at in [2, 1] {
        cluster.servers[at].kill();
        let server = &cluster.servers[at];
        fs::remove_dir_all(&server.data).expect("the test owns it");
        refuses_to_start(server, althing_as_etcd(server, &cluster.servers), 11, "lost its data");
    }

    cluster.servers[0].kill();
    let server = &cluster.servers[0];
    for (name, code) in [("origin", 11), ("initial-settings.json", 1)] {
        let path = server.files().join(name);
        let aside = folder.path().join(name);
        fs::rename(&path, &aside).expect("it exists");
        refuses_to_start(server, althing_as_etcd(server, &cluster.servers), code, name);
        fs::rename(&aside, &path).expect("it exists");
    }
}

#[test]
#[ignore = "needs etcd, etcd-3.5, etcd-3.7, etcdctl"]
fn a_source_is_imported_beside_etcds_data_only_if_it_holds_every_change() {
    for tools in Tools::of_each_version() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let path = |name: &str| folder.path().join(name).display().to_string();
        let (other, _other) = tools.start_etcd(Member::new("other", folder.path()));
        tools.script(&other.endpoint(), &["put key other"; 12]);
        tools.script(&other.endpoint(), &[&format!("snapshot save {}", path("other.db"))]);
        tools.script(&other.endpoint(), &["compact 13"]);
        tools.script(&other.endpoint(), &[&format!("snapshot save {}", path("compacted.db"))]);

        let (member, mut etcd) = tools.start_etcd(Member::new("etcd", folder.path()));
        let endpoint = member.endpoint();
        let database = member.data.join("member/snap/db");
        let grant =
            support::http(member.client, "POST", "/v3/lease/grant", r#"{"ID":1,"TTL":999}"#);
        assert_eq!(grant.expect("a response").0, 200);
        let before = path("before.db");
        let after = path("after.db");
        let save = format!("snapshot save {after}");
        tools.script(&endpoint, &["put leased 1 --lease=1", "put key 1", "put gone 1", &save]);
        stop(&mut etcd);
        let check = |source: &str, is_whole: bool, case: &str| {
            let mut import = althing();
            let output =
                import.args(["server", "import", source, "--data"]).arg(&member.data).output();
            let output = output.expect("the binary starts");
            let etcd = tools.etcd.display();
            assert_eq!(output.status.success(), is_whole, "{case} on {etcd}: {output:?}");
            assert!(is_whole || stderr(&output).contains("move `member` out"), "{output:?}");
            if is_whole {
                let aside = set_aside(&member);
                fs::remove_dir_all(member.data.join("member")).expect("the test owns it");
                fs::rename(aside.join("member"), member.data.join("member")).expect("it exists");
                fs::remove_dir(aside).expect("it is empty");
            }
        };
        for source in
            [path("other.db"), path("compacted.db"), format!("etcd://{}", other.endpoint())]
        {
            check(&source, false, &source);
        }
        for (changes, is_harmless) in [
            (&["lease keep-alive --once 1", "lease revoke 1", "del none", "compact 5"][..], true),
            (&["put key 2"], false),
            (&["del gone"], false),
            (&["put brief 1", "del brief"], false),
            (&["user add root:secret", "user grant-role root root"], false),
            (&["auth enable"], false),
        ] {
            let outdated = fs::read(&database).expect("readable");
            let case = changes[0];
            fs::rename(&after, &before).expect("it exists");
            etcd.start();
            wait_for_etcd(&member);
            tools.script(&endpoint, changes);
            let login = if case == "auth enable" { " --user=root:secret" } else { "" };
            tools.script(&endpoint, &[&format!("{save}{login}")]);
            stop(&mut etcd);
            check(&before, is_harmless, case);
            check(&after, true, case);
            // After a crash only the log has the changes.
            let current = fs::read(&database).expect("readable");
            fs::write(&database, outdated).expect("writable");
            check(&before, is_harmless, case);
            check(&after, !case.starts_with("user"), case);
            fs::write(&database, current).expect("writable");
        }
    }
}

/// Returns the folder to which the only import has moved etcd's files.
fn set_aside(member: &Member) -> PathBuf {
    let mut entries = member.data.join("set-aside").read_dir().expect("it exists").flatten();
    entries.next().expect("it has a folder").path()
}

fn lay_out_as_released(member: &Member) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/lay_out.sh");
    succeeds(Command::new(script).arg(&member.data));
}

/// Writes every key three times, with leases, deletes, a compaction, users and roles.
async fn fill(tools: &Tools, endpoint: &str, keys: usize) {
    let channel = connect(endpoint, None).await;
    for id in [1, 2, -3] {
        let grant = pb::LeaseGrantRequest { id, ttl: 3600 + id };
        LeaseClient::new(channel.clone()).lease_grant(grant).await.expect("a new lease");
    }
    let mut revisions = Vec::new();
    for round in 0..3 {
        revisions.push(put_keys(&channel, keys, round).await);
        tools.etcdctl(endpoint, &["del", "--prefix", &format!("key/00{round}")]);
    }
    tools.etcdctl(endpoint, &["put", "large", &"x".repeat(100_000)]);
    tools.etcdctl(endpoint, &["compact", &(revisions[1] - 9).to_string()]);
    for command in [
        "user add root --interactive=false --new-user-password=root_password",
        "user grant-role root root",
        "user add reader --interactive=false --new-user-password=first_password",
        "user add service --no-password",
        "role add readers",
        "role grant-permission readers read key/ --prefix",
        "role grant-permission readers write key/reader",
        "user grant-role reader readers",
        "auth enable",
    ] {
        let words: Vec<_> = command.split(' ').map(|word| word.replace('_', " ")).collect();
        tools.etcdctl(endpoint, &words.iter().map(String::as_str).collect::<Vec<_>>());
    }
}

/// Writes the first `count` keys and returns the last revision.
async fn put_keys(channel: &Channel, count: usize, round: usize) -> i64 {
    let put = |number: usize| pb::RequestOp {
        request: Some(Operation::RequestPut(pb::PutRequest {
            key: format!("key/{number:05}").into(),
            value: vec![round as u8; number % 40].into(),
            lease: [1, 2, -3].get((number + round) % 50).copied().unwrap_or(0),
            ..Default::default()
        })),
    };
    let mut revision = 0;
    for first in (0..count).step_by(125) {
        let success = (first..count.min(first + 125)).map(put).collect();
        let txn = pb::TxnRequest { success, ..Default::default() };
        let response = KvClient::new(channel.clone()).txn(txn).await.expect("the puts succeed");
        revision = response.into_inner().header.expect("a header").revision;
    }
    revision
}

/// Follows etcd into the file `followed` while keys, leases, a password and the compaction change.
async fn follow_while_changing(tools: &Tools, endpoint: &str, folder: &TempDir) {
    let mut command = althing();
    command.args([
        "server",
        "import",
        &format!("etcd://{endpoint}"),
        "--user=root",
        "--timeout=60s",
    ]);
    command.env("ALTHING_PASSWORD", "root password");
    command.arg("--follow").arg(folder.path().join("followed"));
    let mut import = Node::new(folder.path(), "import", String::new(), command);
    import.start();
    let start = Instant::now();
    while !import.log().contains("following etcd") {
        assert!(start.elapsed() < TEST_TIMEOUT, "{}", import.log());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let revision = put_keys(&connect(endpoint, Some("root")).await, 1000, 3).await;
    for command in [
        &["lease", "revoke", "2"][..],
        &["lease", "grant", "7200"],
        &["del", "--prefix", "key/009"],
        &["compact", &(revision - 30).to_string()],
    ] {
        tools.etcdctl(endpoint, &[&[ROOT], command].concat());
    }
    let name = "reader".to_owned();
    let password = "second password".to_owned();
    let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let mut auth = AuthClient::new(connect(endpoint, Some("root")).await);
    auth.user_change_password(change).await.expect("the password changes");
    import.process().signal(Signal::INT);
    assert!(import.process_mut().wait().expect("the import exits").success(), "{}", import.log());
    assert!(import.log().contains("no difference"), "{}", import.log());
}

/// Everything that a client can read from a cluster.
struct Contents {
    revision: i64,
    compacted: i64,
    keys: Vec<mvccpb::KeyValue>,
    /// The keys at the compacted revision.
    oldest_keys: Vec<mvccpb::KeyValue>,
    /// The history after the compacted revision.
    events: Vec<mvccpb::Event>,
    /// The ID, TTL and number of keys of each lease.
    leases: Vec<(i64, i64, usize)>,
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<authpb::Permission>)>,
}

impl Contents {
    /// Logs in as root, which also proves that authentication is on and the password works.
    async fn of(endpoint: &str) -> Self {
        let channel = connect(endpoint, Some("root")).await;
        let range = async |revision| {
            let key = vec![0].into();
            let range_end = vec![0].into();
            let request = pb::RangeRequest { key, range_end, revision, ..Default::default() };
            let mut stub = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
            stub.range(request).await.expect("the keys are readable").into_inner()
        };
        let current = range(0).await;
        let revision = current.header.expect("a header").revision;
        let compacted = events(&channel, 1, revision).await.expect_err("revision 1 is compacted");
        let mut contents = Self {
            revision,
            compacted,
            keys: current.kvs,
            oldest_keys: range(compacted).await.kvs,
            events: events(&channel, compacted + 1, revision).await.expect("not compacted"),
            leases: Vec::new(),
            users: Vec::new(),
            roles: Vec::new(),
        };
        contents.read_leases_and_auth(channel).await.expect("root may read them");
        contents
    }

    async fn read_leases_and_auth(&mut self, channel: Channel) -> Result<(), tonic::Status> {
        let mut leases = LeaseClient::new(channel.clone());
        let mut auth = AuthClient::new(channel);
        for lease in leases.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases {
            let request = pb::LeaseTimeToLiveRequest { id: lease.id, keys: true };
            let lease = leases.lease_time_to_live(request).await?.into_inner();
            self.leases.push((lease.id, lease.granted_ttl, lease.keys.len()));
        }
        self.leases.sort_unstable();
        for name in auth.user_list(pb::AuthUserListRequest {}).await?.into_inner().users {
            let user = auth.user_get(pb::AuthUserGetRequest { name: name.clone() }).await?;
            self.users.push((name, user.into_inner().roles));
        }
        for name in auth.role_list(pb::AuthRoleListRequest {}).await?.into_inner().roles {
            let role = auth.role_get(pb::AuthRoleGetRequest { role: name.clone() }).await?;
            self.roles.push((name, role.into_inner().perm));
        }
        Ok(())
    }

    #[track_caller]
    fn assert_equals(&self, other: &Self) {
        assert_eq!((self.revision, self.compacted), (other.revision, other.compacted));
        assert_eq!(self.leases, other.leases);
        assert_eq!((&self.users, &self.roles), (&other.users, &other.roles));
        assert_same_items(&self.keys, &other.keys);
        assert_same_items(&self.oldest_keys, &other.oldest_keys);
        assert_same_items(&self.events, &other.events);
    }
}

/// Prints only the first difference of two long lists.
#[track_caller]
fn assert_same_items<T: PartialEq + std::fmt::Debug>(left: &[T], right: &[T]) {
    assert_eq!(left.iter().zip(right).find(|(left, right)| left != right), None);
    assert_eq!(left.len(), right.len());
}

/// Returns the events of revisions `first..=last`, or the compacted revision if `first` is older.
async fn events(channel: &Channel, first: i64, last: i64) -> Result<Vec<mvccpb::Event>, i64> {
    let key = vec![0].into();
    let range_end = vec![0].into();
    let all =
        pb::WatchCreateRequest { key, range_end, start_revision: first, ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(all));
    let requests = stream::iter([pb::WatchRequest { request_union }]).chain(stream::pending());
    let stub = pb::watch_client::WatchClient::new(channel.clone());
    let watch = stub.max_decoding_message_size(usize::MAX).watch(requests).await;
    let mut watch = watch.expect("a watch").into_inner();
    let mut events = Vec::new();
    let revision = |event: &mvccpb::Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    while events.last().and_then(revision) != Some(last) {
        let response = tokio::time::timeout(TEST_TIMEOUT, watch.message()).await;
        let response = response.expect("in time").expect("no error").expect("a response");
        if response.canceled {
            return Err(response.compact_revision);
        }
        events.extend(response.events);
    }
    Ok(events)
}

async fn connect(endpoint: &str, user: Option<&str>) -> Channel {
    let user =
        user.map(|name| User { name: name.into(), password: format!("{name} password").into() });
    let client = Client::new(vec![endpoint.to_owned()], Connector::new(None, user), TEST_TIMEOUT);
    Rotation::new(client, 0).channel().await.expect("the login succeeds")
}

fn import(source: &str, cluster: &Cluster, server: usize) -> Command {
    let mut command = althing();
    command.args(["server", "import", source]).args(&cluster.servers[server].arguments()[1..]);
    command
}

/// Returns `althing server etcd` with the flags of `server` in a cluster of `servers`.
fn althing_as_etcd(server: &Member, servers: &[Server]) -> Command {
    let members: Vec<Member> = servers.iter().map(|it| Member::clone(it)).collect();
    let mut command = althing();
    command.arg("etcd").args(server.etcd_command(Path::new("etcd"), &members, "http").get_args());
    command
}

#[track_caller]
fn refuses_to_start(member: &Member, command: Command, exit_code: i32, reason: &str) {
    let mut node = member.node(command);
    node.start();
    let mut status = None;
    wait_until("the node exits", || {
        status = node.process_mut().try_wait().expect("a child");
        status.is_some()
    });
    assert_eq!(status.and_then(|it| it.code()), Some(exit_code), "{}", node.log());
    assert!(node.log_tail(3).contains(reason), "{}", node.log());
}

#[track_caller]
fn is_refused(command: &mut Command, reason: &str) {
    let output = command.output().expect("the binary starts");
    assert!(!output.status.success() && stderr(&output).contains(reason), "{output:?}");
}

fn import_and_start(source: &str, nodes: usize) -> Cluster {
    let mut cluster = Cluster::plan(nodes, &[]);
    for server in 0..nodes {
        succeeds(&mut import(source, &cluster, server));
        cluster.servers[server].start();
    }
    cluster.servers.iter().for_each(Server::wait_until_ready);
    cluster
}

/// The programs of one etcd version.
struct Tools {
    etcd: PathBuf,
    etcdctl: PathBuf,
    etcdutl: PathBuf,
}

impl Tools {
    fn of_each_version() -> [Self; 3] {
        [Self::of_3_4(), Self::of("etcd-3.5"), Self::of("etcd-3.7")]
    }

    fn of_3_4() -> Self {
        Self { etcd: program("etcd"), etcdctl: program("etcdctl"), etcdutl: program("etcdctl") }
    }

    fn of(version: &str) -> Self {
        let path = |file| need(version).path(file);
        Self { etcd: path("etcd"), etcdctl: path("etcdctl"), etcdutl: path("etcdutl") }
    }

    /// Runs `etcdctl` with each line as its arguments.
    fn script(&self, endpoint: &str, lines: &[&str]) {
        for line in lines {
            self.etcdctl(endpoint, &line.split(' ').collect::<Vec<_>>());
        }
    }

    fn start_etcd(&self, member: Member) -> (Member, Node) {
        let members = std::slice::from_ref(&member);
        let mut node = member.node(member.etcd_command(&self.etcd, members, "http"));
        node.start();
        wait_for_etcd(&member);
        (member, node)
    }

    fn restore_etcd(&self, file: &str, member: Member, flags: &[&str]) -> (Member, Node) {
        // `status` runs bbolt's consistency check on every page.
        succeeds(etcd_tool(&self.etcdutl).args(["snapshot", "status", file]));
        let name = &member.name;
        let peer = format!("http://{}", member.peer_address());
        let mut restore = etcd_tool(&self.etcdutl);
        restore.args(["snapshot", "restore", file, "--name", name, "--data-dir"]).arg(&member.data);
        restore.args(["--initial-advertise-peer-urls", &peer]).args(flags);
        succeeds(restore.args(["--initial-cluster", &format!("{name}={peer}")]));
        self.start_etcd(member)
    }

    fn etcdctl(&self, endpoint: &str, arguments: &[&str]) -> String {
        let mut command = etcd_tool(&self.etcdctl);
        command.args(["--endpoints", endpoint, "--command-timeout=60s", "--dial-timeout=60s"]);
        String::from_utf8_lossy(&succeeds(command.args(arguments)).stdout).into_owned()
    }
}

fn etcd_tool(program: &Path) -> Command {
    let mut command = clean_command(program);
    command.env("ETCDCTL_API", "3");
    command
}

/// Stops a server cleanly.
fn stop(server: &mut Node) {
    server.process().signal(Signal::TERM);
    server.process_mut().wait().expect("the server exits");
    server.kill();
}

fn wait_for_etcd(member: &Member) {
    let start = Instant::now();
    while http_get(member.client, "/health").is_none_or(|(status, _)| status != 200) {
        assert!(start.elapsed() < TEST_TIMEOUT, "etcd does not start");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[track_caller]
fn succeeds(command: &mut Command) -> Output {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?}: {}", stderr(&output));
    output
}
