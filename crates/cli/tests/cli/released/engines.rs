//! Starts each engine with the data of a release, and finishes the work on it.

use althing_conformance::dumps;

use super::files::start_node;
use super::work::Stored;
use super::{Release, for_releases};
use crate::support::{Site, code, stderr};

for_releases!(on_sqlite []);
fn on_sqlite(release: Release) {
    let site = Site::new();
    let dump = String::from_utf8(dumps::unzip(&release.file("sqlite.sql.gz"))).expect("text");
    let file = rusqlite::Connection::open(site.path("engine.db")).expect("a new file");
    file.execute_batch(&dump).expect("it loads");
    Stored::new(release, "sqlite", format!("sqlite:{}", site.path("engine.db").display())).finish();
}

for_releases!(on_althing []);
fn on_althing(release: Release) {
    let cluster = start_node(release, "althing", &[]);
    Stored::new(release, "althing", format!("etcd://{}", cluster.endpoints())).finish();
}

for_releases!(on_postgres [#[cfg(feature = "servers")] #[ignore = "needs postgres"]]);
fn on_postgres(release: Release) {
    let user = "CREATE ROLE app LOGIN;
        GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO app;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app;
        ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO app;
        ALTER DEFAULT PRIVILEGES GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO app;";
    on_database(release, "postgres", user);
}

for_releases!(on_mariadb [#[cfg(feature = "servers")] #[ignore = "needs mariadb"]]);
fn on_mariadb(release: Release) {
    let user = "CREATE USER app; GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON app.* TO app;";
    on_database(release, "mariadb", user);
}

/// `user` creates the user `app`, who may not migrate.
fn on_database(release: Release, name: &'static str, user: &str) {
    let server = dumps::load(name, &release.folder());
    dumps::run_sql(name, &server, user.as_bytes());
    let url = server.url().replace("postgres@", "app@").replace("root@", "app@");

    // Each error names the command that prints a script. There is one for locks and one for queues.
    let site = Site::new();
    let mut scripts = 0;
    while let refused = site.feed(&format!("queue create mail --engine {url}"), "")
        && !refused.status.success()
    {
        let error = stderr(&refused);
        assert!(code(&refused) == Some(8) && scripts < 2, "{error}");
        let command = error.split('`').find_map(|quoted| quoted.strip_prefix("althing "));
        // It can be repeated, as after an interruption.
        dumps::run_sql(name, &server, site.prints(command.expect(&error)).repeat(2).as_bytes());
        scripts += 1;
    }
    assert_eq!(scripts == 0, release.is_since("2974415f"));
    Stored::new(release, name, url).finish();
}

for_releases!(on_redis [#[cfg(feature = "servers")] #[ignore = "needs redis"]]);
fn on_redis(release: Release) {
    on_server(release, "redis");
}

for_releases!(on_zookeeper [#[cfg(feature = "servers")] #[ignore = "needs zookeeper"]]);
fn on_zookeeper(release: Release) {
    on_server(release, "zookeeper");
}

for_releases!(on_nats [#[cfg(feature = "servers")] #[ignore = "needs nats"]]
    of_e89c7d97 of_595b72c4 of_53f0baca of_2974415f);
fn on_nats(release: Release) {
    on_server(release, "nats");
}

for_releases!(on_rabbitmq [#[cfg(feature = "servers")] #[ignore = "needs rabbitmq"]] of_e89c7d97);
fn on_rabbitmq(release: Release) {
    on_server(release, "rabbitmq");
}

for_releases!(later_on_rabbitmq [#[cfg(feature = "servers")] #[ignore = "needs rabbitmq, soak"]]
    of_595b72c4 of_53f0baca of_2974415f);
fn later_on_rabbitmq(release: Release) {
    on_rabbitmq(release);
}

for_releases!(on_kafka [#[cfg(feature = "servers")] #[ignore = "needs kafka"]] of_e89c7d97);
fn on_kafka(release: Release) {
    on_server(release, "kafka");
}

for_releases!(later_on_kafka [#[cfg(feature = "servers")] #[ignore = "needs kafka, soak"]]
    of_595b72c4 of_53f0baca of_2974415f);
fn later_on_kafka(release: Release) {
    on_kafka(release);
}

fn on_server(release: Release, name: &'static str) {
    let server = dumps::load(name, &release.folder());
    Stored::new(release, name, server.url()).finish();
}
