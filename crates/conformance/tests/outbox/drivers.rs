//! The outbox of each database server, with the server's own driver and with sqlx.

use althing_conformance::Deployment;
use sqlx::Connection as _;

use super::{check_database, tasks};

pub(super) async fn check_postgres(database: Deployment) {
    let url = database.url();
    let connected = tokio_postgres::connect(&url, tokio_postgres::NoTls).await;
    let (native, connection) = connected.expect("it connects");
    tokio::spawn(connection);
    let sqlx = sqlx::PgConnection::connect(&url).await.expect("it connects");
    check_database(&url, native, sqlx).await;

    let mut sqlx = sqlx::PgConnection::connect(&url).await.expect("it connects");
    tasks::check(&url, &mut sqlx).await.expect("no request fails");
}

pub(super) async fn check_mysql(database: Deployment) {
    let url = database.url();
    let native = mysql_async::Conn::from_url(&url).await.expect("it connects");
    let sqlx = sqlx::MySqlConnection::connect(&url).await.expect("it connects");
    check_database(&url, native, sqlx).await;

    let mut sqlx = sqlx::MySqlConnection::connect(&url).await.expect("it connects");
    tasks::check(&url, &mut sqlx).await.expect("no request fails");
}
