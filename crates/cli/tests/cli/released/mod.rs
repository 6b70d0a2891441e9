//! Upgrades of the engines' data: work that a released program stored, and the scripts of
//! `althing schema`. `record.sh` makes the dumps of a release.

use std::process::Command;

use althing_conformance::{Deployment, servers};
use althing_testbed::{clean_command, need};
use serde_json::json;

use crate::support::{Background, Site, code, feed, wait_until};

#[test]
fn sqlite_keeps_the_work_of_a_release() {
    let site = Site::new();
    let file = rusqlite::Connection::open(site.path("engine.db")).expect("a new file");
    file.execute_batch(&String::from_utf8(dump("sqlite.sql")).expect("text")).expect("it loads");
    finish_work(&site, "sqlite:engine.db", "sqlite:engine.db");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs redis"]
fn redis_keeps_the_work_of_a_release() {
    let site = Site::new();
    let file = rusqlite::Connection::open(site.path("shop.db")).expect("a new file");
    file.execute_batch(&String::from_utf8(dump("sqlite.sql")).expect("text")).expect("it loads");
    // Redis starts from this append-only file, which can be a snapshot.
    std::fs::write(site.path("appendonly.aof"), dump("redis.rdb")).expect("it is writable");
    let folder = site.path("");
    let redis =
        servers::redis_with(&["--dir", &folder.to_string_lossy()]).expect("it is installed");
    finish_work(&site, &redis.url(), "sqlite:shop.db");
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
fn postgres_keeps_the_work_of_a_release_and_takes_the_script() {
    let server = servers::postgres().expect("it is installed");
    let psql = need("postgres").path("psql");
    let client = || {
        let mut client = clean_command(&psql);
        client.args(["--no-psqlrc", "--set=ON_ERROR_STOP=1", &server.url()]);
        client
    };
    let user = "CREATE ROLE app LOGIN; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO app;
                ALTER DEFAULT PRIVILEGES GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO app;";
    check_database(&server, &client, "postgres.sql", user);
}

#[test]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
fn mariadb_keeps_the_work_of_a_release_and_takes_the_script() {
    let server = servers::mysql().expect("it is installed");
    let mariadb = need("mariadb").path("mariadb");
    let address = server.addresses().remove(0);
    let client = || {
        let (host, port) = address.rsplit_once(':').expect("an address");
        let mut client = clean_command(&mariadb);
        client.args(["--no-defaults", "--host", host, "--port", port, "--user", "root", "app"]);
        client
    };
    let user = "CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app;";
    check_database(&server, &client, "mariadb.sql", user);
}

fn dump(name: &str) -> Vec<u8> {
    let path = format!("{}/tests/released/e89c7d97/{name}.gz", env!("CARGO_MANIFEST_DIR"));
    let output = clean_command("gzip").args(["-dc", &path]).output().expect("gzip runs");
    assert!(output.status.success(), "{output:?}");
    output.stdout
}

/// `user` creates a user `app` who may not change the schema.
fn check_database(server: &Deployment, client: &dyn Fn() -> Command, name: &str, user: &str) {
    let administer = |script: &[u8]| {
        let output = feed(&mut client(), script);
        assert!(output.status.success(), "{output:?}");
    };
    wait_until("the server starts", || feed(&mut client(), b"").status.success());
    administer(&[user.as_bytes(), b"\n", &dump(name)].concat());
    let site = Site::new();
    let url = server.url().replace("postgres@", "app@").replace("root@", "app@");
    // The error of a user who may not change the schema names the command that prints the script.
    let migrate = |line: &str| {
        let refused = site.feed(line, "");
        let error = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(code(&refused), Some(8), "{error}");
        // The warning about the routines of locks names another one.
        for command in error.split('`').filter_map(|quoted| quoted.strip_prefix("althing ")) {
            // It can be repeated, as after an interruption.
            administer(site.prints(command).repeat(2).as_bytes());
        }
        let migrated = site.feed(line, "");
        let log = String::from_utf8_lossy(&migrated.stderr);
        assert!(migrated.status.success() && !log.contains("althing schema"), "{log}");
    };
    migrate(&format!("queue list --engine {url}"));
    finish_work(&site, &url, &url);
    migrate(&format!("queue send mail hello --engine {url}?prefix=other"));
}

/// Finishes what `record.sh` has left.
fn finish_work(site: &Site, engine: &str, outbox: &str) {
    let line = |line: &str| format!("{line} --engine {engine}");
    wait_until("the server starts", || site.feed(&line("jobs"), "").status.success());
    assert_eq!(site.prints(&line("queue dead mail")), "dead\t1\texit status: 65\tdead\n");
    assert_eq!(site.json(&line("queue send mail again --id dead"))["duplicates"], 1);
    site.prints(&line("queue replay mail"));
    let received = site.prints(&line("queue receive mail --count 4 --wait 20s"));
    let mut bodies: Vec<_> = received.lines().collect();
    assert!(bodies.iter().filter(|it| ["held", "second"].contains(it)).eq(&["held", "second"]));
    bodies.sort_unstable();
    assert_eq!(bodies, ["dead", "delayed", "held", "second"]);
    let group = site.json(&line("queue list mail"))["groups"][0].clone();
    assert_eq!((&group["sent"], &group["done"]), (&json!(5), &json!(5)));

    assert_eq!(site.prints(&line("jobs retry old -o json")).trim(), r#"{"retried":1}"#);
    let worker = feed(site.command(&line("work --wait 100ms"), "").env("FIXED", "1"), b"");
    assert!(worker.status.success(), "{worker:?}");
    let job = site.json(&line("jobs"))["jobs"][0].clone();
    assert_eq!(
        (&job["phase"], &job["total"], &job["done"]),
        (&json!("finished"), &json!(4), &json!(4))
    );
    // The result of the first task has expired, unless the dump is new.
    assert!(site.prints(&line("jobs results old")).ends_with("b\nc\nd e\n"));

    let _relay =
        Background::of(site.command(&format!("outbox relay --from {outbox} --to {engine}"), ""));
    assert_eq!(site.prints(&line("queue receive orders --count 2 --wait 1m")), "first\nsecond\n");
}
