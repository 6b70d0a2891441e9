//! MySQL's migrations. Each statement commits, so a lock of the session orders concurrent clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use althing_engine_api::{Error, ErrorKind};
use mysql_async::Conn;
use tokio::time::timeout;

use super::driver::MySql;
use super::failure;
use crate::sql::migrations::{Migration, Part, Series};
use crate::sql::outbox::Dialect;
use crate::sql::{Driver as _, Pool, REQUEST_TIMEOUT};

const LOCKS: &[Migration] = &[
    Migration { version: 2, statements: include_str!("locks/tables_2.sql") },
    Migration { version: 3, statements: include_str!("locks/routines.sql") },
];
const QUEUES: &[Migration] = &[
    Migration { version: 1, statements: include_str!("queues/tables_1.sql") },
    Migration { version: 2, statements: include_str!("queues/tables_2.sql") },
    Migration {
        version: 4,
        statements: concat!(
            include_str!("queues/tables_4.sql"),
            include_str!("queues/routines.sql")
        ),
    },
];

/// Maximum wait for the migrations of another client.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// The errors for a procedure, column or index that an interrupted migration has created.
const ALREADY_EXISTS_CODES: [u16; 3] = [1304, 1060, 1061];
const ACCESS_DENIED_CODES: [u16; 4] = [1044, 1142, 1227, 1370];
/// The errors for a missing procedure or table.
const MISSING_CODES: [u16; 2] = [1305, 1146];
/// Galera may refuse `GET_LOCK` with this error. Its clients then repeat each other's statements.
const NOT_SUPPORTED_CODE: u16 = 1235;

pub(crate) fn series(part: Part) -> Series {
    let migrations = match part {
        Part::Locks => LOCKS,
        Part::Queues => QUEUES,
    };
    Series { dialect: Dialect::MySql, part, migrations: migrations.to_vec() }
}

/// Returns the migrations after the version `after`, for the command-line client. That client stops
/// at an error, so each statement ignores what [`run`] ignores.
pub(crate) fn script(series: &Series, prefix: &str, after: u32) -> String {
    const CREATE: &str = "CREATE PROCEDURE ";
    // MySQL has this clause since 8.0.29. Each server reads only one of the comments.
    const IF_MISSING: &str = "/*!80029 IF NOT EXISTS */ /*M!100103 IF NOT EXISTS */ ";
    let codes = ALREADY_EXISTS_CODES.map(|code| code.to_string()).join(", ");
    let repeatable = |statement: String| {
        if !statement.lines().any(|line| line.starts_with("ALTER TABLE ")) {
            return statement.replacen(CREATE, &format!("{CREATE}{IF_MISSING}"), 1) + "\n$$\n\n";
        }
        let name = format!("{prefix}_migration");
        format!(
            "DROP PROCEDURE IF EXISTS {name} $$
CREATE PROCEDURE {name}() BEGIN DECLARE CONTINUE HANDLER FOR {codes} BEGIN END;
{statement};
END $$
CALL {name}() $$
DROP PROCEDURE {name} $$\n\n"
        )
    };
    let statements: String =
        statements(series, prefix, after).into_iter().map(repeatable).collect();
    format!("DELIMITER $$\n{statements}DELIMITER ;\n")
}

/// Runs the missing migrations.
pub(super) async fn run(
    pool: &Arc<Pool<MySql>>,
    prefix: &str,
    series: &Series,
) -> Result<(), Error> {
    let mut found = 0;
    let result = async {
        found = version(pool, prefix, series).await?;
        if !series.is_due(prefix, found, pool.only_looks())? {
            return Ok(());
        }
        // The end of this connection releases the lock.
        let mut session = lock(pool, prefix).await?;
        found = version(pool, prefix, series).await?;
        for statement in statements(series, prefix, found) {
            let running = pool.driver().query(&mut session, &statement, &[]);
            let response = timeout(REQUEST_TIMEOUT, running).await;
            match response.map_err(|_| pool.timeout_error())? {
                Err(error) if !has_code(&error, &ALREADY_EXISTS_CODES) => return Err(error),
                _ => {}
            }
        }
        // A drop would close it only when the caller's runtime runs again.
        let _ = timeout(REQUEST_TIMEOUT, session.disconnect()).await;
        Ok(())
    };
    result.await.map_err(|error| match has_code(&error, &ACCESS_DENIED_CODES) {
        true => series.denied(prefix, found, error),
        false => error,
    })
}

/// Returns the version of the database, up to one beyond the latest, or 0 if it lacks a table.
async fn version(pool: &Arc<Pool<MySql>>, prefix: &str, series: &Series) -> Result<u32, Error> {
    for version in (1..=series.latest() + 1).rev() {
        match pool.run(format!("CALL {}()", series.marker(prefix, version))).await {
            Err(error) if has_code(&error, &MISSING_CODES) => {}
            // A user can have rights for single procedures.
            Err(error) if version > series.latest() && has_code(&error, &ACCESS_DENIED_CODES) => {}
            response => return response.map(|_| version),
        }
    }
    Ok(0)
}

/// Opens a session that holds the lock on the migrations of this prefix.
async fn lock(pool: &Arc<Pool<MySql>>, prefix: &str) -> Result<Conn, Error> {
    let connected = timeout(REQUEST_TIMEOUT, pool.driver().connect()).await;
    let (mut session, _) = connected.map_err(|_| pool.unreachable_error())??;
    let name = format!("LEFT(CONCAT('{prefix} of ', DATABASE()), 64)");
    let take = format!("SELECT GET_LOCK({name}, 1)");
    // Detects a hung lock holder. Otherwise each new process would keep its sessions open for the
    // whole `LOCK_TIMEOUT`.
    let find_overdue = format!(
        "SELECT 1 FROM information_schema.PROCESSLIST
          WHERE ID = IS_USED_LOCK({name}) AND COMMAND <> 'Sleep' AND TIME > {}",
        REQUEST_TIMEOUT.as_secs()
    );
    let start = Instant::now();
    loop {
        let response =
            timeout(REQUEST_TIMEOUT, pool.driver().query(&mut session, &take, &[])).await;
        match response.map_err(|_| pool.timeout_error())? {
            Ok(rows) if rows.first().is_some_and(|row| row.text(0).is_ok_and(|it| it == "1")) => {
                return Ok(session);
            }
            Ok(_) => {}
            Err(error) if has_code(&error, &[NOT_SUPPORTED_CODE]) => return Ok(session),
            Err(error) => return Err(error),
        }
        if !pool.run(&find_overdue).await?.is_empty() {
            let message = "another client's migration of Althing's tables hangs";
            return Err(Error::new(ErrorKind::Server, message)
                .with_hint("SHOW PROCESSLIST says if it waits for a replica or for a table"));
        }
        if start.elapsed() > LOCK_TIMEOUT {
            let message = "another client has not finished migrating Althing's tables";
            return Err(Error::new(ErrorKind::Busy, message)
                .with_hint("find its session with SHOW PROCESSLIST, and end it if it hangs"));
        }
    }
}

/// Splits the migrations into statements. Drops a procedure only if an earlier version may have
/// created it, so that other migrations need no right to drop procedures.
fn statements(series: &Series, prefix: &str, after: u32) -> Vec<String> {
    let mut statements = Vec::new();
    let mut names = BTreeSet::new();
    // A schema that predates the first migration may already have any of the procedures.
    let is_older = after > 0 && series.after(0).all(|it| it.version > after);
    for migration in series.after(0) {
        let text = migration.expand(prefix);
        for statement in text.split("$$").map(str::trim).filter(|it| !it.is_empty()) {
            let created = statement.split_once("CREATE PROCEDURE ");
            let name = created.and_then(|(_, rest)| rest.split('(').next());
            let replaced = name.filter(|name| !names.insert((*name).to_owned()) || is_older);
            if migration.version > after {
                statements.extend(replaced.map(|name| format!("DROP PROCEDURE IF EXISTS {name}")));
                statements.push(statement.to_owned());
            }
        }
    }
    statements
}

fn has_code(error: &Error, codes: &[u16]) -> bool {
    failure::code(error).is_some_and(|code| codes.contains(&code))
}
