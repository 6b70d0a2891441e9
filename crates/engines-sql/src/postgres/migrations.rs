//! PostgreSQL's migrations. One statement runs all that are missing, so they are one transaction.

use std::sync::Arc;

use althing_engine_api::Error;

use super::driver::Postgres;
use super::errors;
use super::schema::lease_tables_sql;
use crate::sql::Pool;
use crate::sql::migrations::{Migration, Part, Series, if_busy};
use crate::sql::outbox::Dialect;

const LOCKS: &[Migration] = &[
    Migration { version: 5, statements: include_str!("locks/tables_5.sql") },
    Migration { version: 6, statements: include_str!("locks/routines.sql") },
];
const QUEUES: &[Migration] = &[
    Migration { version: 1, statements: include_str!("queues/tables_1.sql") },
    Migration { version: 2, statements: include_str!("queues/tables_2.sql") },
    Migration { version: 3, statements: include_str!("queues/tables_3.sql") },
    Migration {
        version: 4,
        statements: concat!(
            include_str!("queues/tables_4.sql"),
            include_str!("queues/routines.sql")
        ),
    },
];

/// Leaves the planner only index scans, and plans each query once per session. Without `jit = off`,
/// the penalty for an unavoidable sort would start the compiler in every call.
const PLANNER_SETTINGS: &str = "
  SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
  SET plan_cache_mode = force_generic_plan SET max_parallel_workers_per_gather = 0";

pub(crate) fn series(part: Part) -> Series {
    let migrations = match part {
        Part::Locks => LOCKS,
        Part::Queues => QUEUES,
    };
    Series { dialect: Dialect::Postgres, part, migrations: migrations.to_vec() }
}

/// Returns a statement that runs each migration after the version `after`, unless it has run.
pub(crate) fn script(series: &Series, prefix: &str, after: u32) -> String {
    // The lock lets concurrent clients see what the first one did, and the schema that it chose.
    let mut script = format!(
        "DO $migrations$ BEGIN
PERFORM pg_advisory_xact_lock(hashtextextended('{prefix} schema', 0));
PERFORM set_config('search_path', relnamespace::regnamespace::text, true) FROM {};
",
        lease_tables_sql(prefix)
    );
    if after == 0 {
        let is_missing = |table| format!("to_regclass('{prefix}_{table}') IS NULL");
        let missing: Vec<_> = tables(series.part).iter().map(is_missing).collect();
        let markers: Vec<_> = series.after(0).map(|it| series.marker(prefix, it.version)).collect();
        script += &format!(
            "-- After the loss of a table, all migrations run again.
IF ({})
  AND to_regproc('{}') IS NOT NULL THEN
  DROP FUNCTION IF EXISTS {};
END IF;
",
            missing.join("\n  OR "),
            markers[0],
            markers.join(", ")
        );
    }
    for migration in series.after(after) {
        script += &format!(
            "\nIF to_regproc('{}') IS NULL THEN EXECUTE $statements$\n{}$statements$; END IF;\n",
            series.marker(prefix, migration.version),
            migration.expand(prefix).replace("{settings}", PLANNER_SETTINGS)
        );
    }
    script + "END $migrations$;\n"
}

/// Runs the missing migrations.
pub(super) async fn run(
    pool: &Arc<Pool<Postgres>>,
    prefix: &str,
    series: &Series,
) -> Result<(), Error> {
    let found = version(pool, prefix, series).await?;
    if !series.is_due(prefix, found, pool.only_looks())? {
        return Ok(());
    }
    let Err(error) = pool.run(script(series, prefix, 0)).await else { return Ok(()) };
    if !matches!(errors::code(&error), Some("42501" | "3F000")) {
        return Err(if_busy(error));
    }
    let denied = series.denied(prefix, found, error);
    // Programs read the script that creates the lock tables from the hint, after its first line.
    let hint =
        format!("{}:\n{}", denied.next_step().unwrap_or_default(), script(series, prefix, 0));
    Err(if (found, series.part) == (0, Part::Locks) { denied.with_hint(hint) } else { denied })
}

/// Returns the version of the database, up to one beyond the latest, or 0 if it lacks a table.
async fn version(pool: &Arc<Pool<Postgres>>, prefix: &str, series: &Series) -> Result<u32, Error> {
    let tables = tables(series.part);
    let names: Vec<_> = tables.iter().map(|table| format!("'{prefix}_{table}'")).collect();
    let versions =
        Vec::from_iter(series.after(0).map(|it| it.version).chain([series.latest() + 1]));
    let markers = Vec::from_iter(versions.iter().map(|version| series.marker(prefix, *version)));
    let query = format!(
        "SELECT proname::text FROM pg_proc WHERE proname IN ('{}')
            AND pronamespace IN (SELECT relnamespace FROM {})
            AND (SELECT count(*) FROM pg_class
                  WHERE relnamespace = pronamespace AND relname IN ({})) = {}",
        markers.join("', '"),
        lease_tables_sql(prefix),
        names.join(", "),
        tables.len()
    );
    let rows = pool.run(query).await?;
    let found = rows.iter().map(|row| row.text(0)).collect::<Result<Vec<_>, _>>()?;
    let present =
        versions.into_iter().zip(&markers).take_while(|(_, marker)| found.contains(marker));
    Ok(present.last().map_or(0, |(version, _)| version))
}

const fn tables(part: Part) -> &'static [&'static str] {
    match part {
        Part::Locks => &["numbers", "leases", "places", "entries"],
        Part::Queues => &["queue_groups", "queue_messages"],
    }
}
