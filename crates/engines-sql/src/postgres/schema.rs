//! Finds or creates the tables and functions of a prefix, and calls the functions.
//!
//! A database has one set of tables per prefix. The schema that holds it is looked up in the
//! catalog, because `search_path` differs between roles and would give each role separate locks.

use std::sync::Arc;

use althing_engine_api::{Error, ErrorKind};

use super::driver::{FREQUENT, Postgres};
use super::migrations;
use crate::sql::migrations::{Part, Series};
use crate::sql::{Lane, Pool, Row, Value};

/// What a worker calls all day. None of their arguments is ever NULL.
const FREQUENT_ROUTINES: [&str; 9] = [
    "list",
    "queue_counts_4",
    "queue_renew",
    "queue_send",
    "queue_settle",
    "queue_status",
    "queue_take_4",
    "renew",
    "say",
];

/// The tables and functions of one prefix.
#[derive(Debug)]
pub(super) struct Schema {
    pub(super) pool: Arc<Pool<Postgres>>,
    prefix: String,
    /// The name of the PostgreSQL schema, quoted as an identifier.
    name: String,
}

impl Schema {
    /// Finds and migrates the tables. If there are none, creates them in the role's current schema.
    pub(super) async fn open(pool: Arc<Pool<Postgres>>, prefix: String) -> Result<Self, Error> {
        let found = locate(&pool, &prefix).await?;
        migrations::run(&pool, &prefix, &migrations::series(Part::Locks)).await?;
        let found = if found.is_some() { found } else { locate(&pool, &prefix).await? };
        let dropped =
            || Error::new(ErrorKind::Server, "Althing's tables were dropped after their creation");
        Ok(Self { name: found.ok_or_else(dropped)?, pool, prefix })
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the `search_path` under which the functions find their tables.
    pub(super) fn search_path(&self) -> String {
        format!("{}, pg_temp", self.name)
    }

    /// Runs the missing migrations of another part in this schema.
    pub(super) async fn migrate(&self, series: &Series) -> Result<(), Error> {
        migrations::run(&self.pool, &self.prefix, series).await
    }

    /// Calls a function in one round trip.
    pub(super) async fn call(
        &self,
        routine: &str,
        mut arguments: Vec<Value>,
    ) -> Result<Vec<Row>, Error> {
        let Self { pool, prefix, name, .. } = self;
        if let Some(query) = self.plain_query(routine) {
            return pool.query(query, arguments, Lane::of(routine)).await;
        }
        let last = arguments.len() + 1;
        let parameters: Vec<String> = (1..last).map(|number| format!("${number}")).collect();
        // Uncorrelated subqueries run once, before the function. The setting lasts for this
        // statement only, so it also works behind a pooler.
        let mut query = format!(
            "SELECT * FROM {name}.{prefix}_{routine}({})
              WHERE (SELECT set_config('search_path', ${last}, true)) IS NOT NULL",
            parameters.join(",")
        );
        // A copy can put a second set of tables into another schema. Locks are then no
        // longer exclusive, so grants and renewals must fail.
        if matches!(routine, "grant" | "renew") {
            query += &format!(" AND (SELECT count(*) FROM {}) <= 1", lease_tables_sql(prefix));
        }
        if FREQUENT_ROUTINES.contains(&routine) {
            query.insert_str(0, FREQUENT);
        }
        arguments.push(self.search_path().into());
        let rows = pool.query(query, arguments, Lane::of(routine)).await?;
        if routine == "grant" && rows.is_empty() {
            locate(pool, prefix).await?;
        }
        Ok(rows)
    }

    /// Returns the query of a request without a function.
    fn plain_query(&self, request: &str) -> Option<String> {
        let tables = || format!("{}.{}", self.name, self.prefix);
        match request {
            // The clock keeps the result out of a proxy's query cache.
            "claims" => Some(format!(
                "{FREQUENT}SELECT kind, name, claim, is_shared::int::bigint FROM {}_places
                  WHERE lease = $1 AND clock_timestamp() IS NOT NULL",
                tables()
            )),
            "counts" => Some(format!(
                "SELECT place.kind, place.name, count(*)
                   FROM {0}_places place JOIN {0}_leases lease ON lease.id = place.lease
                  WHERE lease.ends > clock_timestamp() GROUP BY 1, 2 HAVING count(*) > $1",
                tables()
            )),
            "keys" => Some(format!(
                "SELECT key, revision, CASE WHEN ends IS NOT NULL THEN revision END FROM {}_entries
                  WHERE key BETWEEN $1 AND $2 AND (ends IS NULL OR ends > clock_timestamp())
                  ORDER BY key LIMIT $3",
                tables()
            )),
            // The limit makes each key one lookup, whatever size the planner assumes.
            "reads" => Some(format!(
                "SELECT place - 1, revision, value
                   FROM unnest($1) WITH ORDINALITY wanted (name, place), LATERAL (
                     SELECT revision, value FROM {}_entries
                      WHERE key = name AND (ends IS NULL OR ends > clock_timestamp()) LIMIT 1) it",
                tables()
            )),
            "writes" => Some(format!(
                "{FREQUENT}SELECT place - 1, revision
                   FROM unnest($1, $2, $3, $4) WITH ORDINALITY it (key, expected, says, ttl, place),
                        {}_write(key, expected, says, nullif(ttl, 0)) revision
                  WHERE (SELECT set_config('search_path', $5, true)) IS NOT NULL",
                tables()
            )),
            _ => None,
        }
    }
}

/// Returns a SQL fragment that selects a prefix's lease tables in all schemas from the catalog,
/// which every role may read. It skips copies and unrelated tables of the same name, because their
/// schemas lack the functions.
pub(super) fn lease_tables_sql(prefix: &str) -> String {
    format!(
        "pg_class leases
          WHERE relname = '{prefix}_leases' AND relkind = 'r' AND relpersistence <> 't'
            AND EXISTS (SELECT FROM pg_proc
                         WHERE pronamespace = relnamespace AND proname = '{prefix}_grant')"
    )
}

/// Finds the schema that holds the tables. Fails if there are several, or if the role may not use
/// it.
async fn locate(pool: &Arc<Pool<Postgres>>, prefix: &str) -> Result<Option<String>, Error> {
    let query = format!(
        "SELECT relnamespace::regnamespace::text, has_schema_privilege(relnamespace, 'USAGE')
           FROM {} ORDER BY 1",
        lease_tables_sql(prefix)
    );
    let rows = pool.run(query).await?;
    let names = rows.iter().map(|row| row.text(0)).collect::<Result<Vec<_>, _>>()?.join(" and ");
    match &rows[..] {
        [] => Ok(None),
        [row] if row.flag(1)? => Ok(Some(names)),
        [_] => {
            let message = format!(
                "permission denied: the role may not use the schema {names}, which holds the locks"
            );
            let hint = "grant it USAGE on the schema, or separate the applications with `prefix`";
            Err(Error::new(ErrorKind::Denied, message).with_hint(hint))
        }
        _ => {
            let message = format!(
                "the tables {prefix}_* exist in the schemas {names}, so two clients can hold one \
                 lock"
            );
            let hint = "stop the clients and drop all sets but one; separate applications with \
                        the option `prefix`";
            Err(Error::new(ErrorKind::Unsafe, message).with_hint(hint))
        }
    }
}
