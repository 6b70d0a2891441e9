//! The migrations of the tables and routines on PostgreSQL and MariaDB.

use althing::ErrorKind;
use althing::schema::{Dialect, Migration, Part, Series};
use althing_conformance::{Deployment, connect, servers};
use futures_util::future::join_all;

use super::{administer, lock_once};

/// Each run leaves a row, and takes long enough for other clients to arrive.
const POSTGRES: &str = "
  INSERT INTO runs VALUES (1);
  SELECT pg_sleep(0.3);
  CREATE OR REPLACE FUNCTION {prefix}_queue_schema_5() RETURNS void LANGUAGE sql AS $$ SELECT $$;";
const MYSQL: &str = "
  INSERT INTO runs VALUES (1) $$
  DO SLEEP(0.3) $$
  CREATE PROCEDURE {prefix}_queue_schema_5() SQL SECURITY INVOKER
    CALL {prefix}_queue_schema_4() $$";

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs postgres"]
async fn a_migration_runs_once_on_postgres() {
    let deployment = servers::postgres().expect("it is installed");
    let user = "CREATE ROLE app LOGIN; GRANT USAGE ON SCHEMA public TO app";
    runs_once(&deployment, Dialect::Postgres, POSTGRES, user).await;
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(feature = "servers")]
#[ignore = "needs mariadb"]
async fn a_migration_runs_once_on_mariadb() {
    let deployment = servers::mysql().expect("it is installed");
    let user = "CREATE USER app; GRANT SELECT, EXECUTE ON app.* TO app";
    runs_once(&deployment, Dialect::MySql, MYSQL, user).await;
}

async fn runs_once(
    deployment: &Deployment,
    dialect: Dialect,
    statements: &'static str,
    user: &str,
) {
    administer(deployment, &format!("CREATE TABLE runs (run int); {user}")).await;
    let url = deployment.url();
    // These clients install this version together.
    let older = join_all((0..6).map(|_| connect(&url))).await;
    for sent in join_all(older.iter().map(async |it| it.queue("mail").send("before").await)).await {
        sent.expect("it is stored");
    }

    let released = |version| Migration { version, statements: "this must not run again" };
    let migrations = vec![
        released(1),
        released(2),
        released(3),
        released(4),
        Migration { version: 5, statements },
    ];
    let newer = Series { dialect, part: Part::Queues, migrations };
    let migrate = async |url: &str| newer.run(&mut url.parse().expect("a URL")).await;
    let limited = url.replace("postgres@", "app@").replace("root@", "app@");
    let denied = migrate(&limited).await.expect_err("the user may not migrate");
    let hint = denied.next_step().unwrap_or_default();
    assert!(
        denied.kind() == ErrorKind::Denied && hint.contains("--only queues --after 4"),
        "{denied}"
    );
    for migrated in join_all((0..6).map(|_| migrate(&url))).await {
        migrated.expect("every client starts");
    }
    migrate(&limited).await.expect("nothing is left to do");
    assert_eq!(administer(deployment, "SELECT count(*) FROM runs").await, [["1"]]);

    assert_eq!(lock_once(&url).await, Ok(()));
    let refused = connect(&url).await.queue("mail").send("after").await.expect_err("it is older");
    assert!(refused.message().contains("has format 5"), "{refused}");
}
