//! Lists and resolves prepared transactions, which keep their locks if their coordinator crashes.

use std::path::Path;
use std::time::Duration;

use althing::EngineUrl;
use althing::resolver::Store;
use althing::transaction::{
    AnyDatabase, InDoubt, InDoubtReason, Prepared, StatementError, Transactions,
};
use clap::{ArgGroup, Args};
use serde_json::json;

use crate::failure::{Failure, Kind};
use crate::global::GlobalArguments;
use crate::logging::init_warnings;
use crate::outcome::Outcome;
use crate::output::{self, Format, print, print_escaped, print_json, print_line, printable};
use crate::store::{ACCESS_FLAGS, STORE_FLAGS};

/// The `--database` option.
#[derive(Args, Clone, Debug)]
pub(crate) struct Databases {
    /// Database as NAME=postgres://USER@HOST/DB or NAME=mysql://USER@HOST/DB, with the NAME used in
    /// decision logs. Repeat the option or separate with spaces. Put URLs with passwords in the
    /// environment: other users can read command lines
    #[arg(
        long = "database",
        value_name = "NAME=URL",
        env = "ALTHING_DATABASES",
        hide_env_values = true,
        required = true
    )]
    databases: Vec<String>,
}

/// Arguments of `althing txn orphans`.
#[derive(Args, Debug)]
#[command(after_help = "\
With --older-than, exits with 1 if any transaction is listed, for use in monitoring.

Examples:
  althing txn orphans --database bank=postgres://app@db1/bank --database shop=mysql://app@db2/shop
  althing txn orphans --older-than 5m -o json")]
pub(crate) struct OrphansArguments {
    #[command(flatten)]
    databases: Databases,
    /// List only transactions prepared at least this long ago; MySQL reports no age, so all are
    /// listed
    #[arg(long, value_name = "TIME", value_parser = crate::duration::parse)]
    older_than: Option<Duration>,
}

/// Arguments of `althing txn resolve`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("ending").args(["commit", "rollback"]).required(true))]
#[command(after_help = "\
This does not check the other participants: make sure that they have the same outcome. For
transactions that Althing prepared, use `althing txn sweep`, which reads the decision log.

Example:
  althing txn resolve --database bank=postgres://postgres@db1/bank 'old-job-17' --rollback")]
pub(crate) struct ResolveArguments {
    #[command(flatten)]
    databases: Databases,
    /// Name of the prepared transaction, as shown by `althing txn orphans`
    name: String,
    /// Commit the transaction
    #[arg(long)]
    commit: bool,
    /// Roll back the transaction
    #[arg(long)]
    rollback: bool,
}

/// Arguments of `althing txn sweep`.
#[derive(Args, Debug)]
#[command(after_help = "\
The application that owns the decision log does this automatically while it runs. With a log in
PostgreSQL or MySQL, this command skips the transactions of running processes. A process that has
crashed counts as running until its lease ends, by default after 10 seconds.

Example:
  althing txn sweep --log file:/var/lib/app/decisions --database bank=postgres://db1/bank \\
    --database shop=mysql://db2/shop")]
pub(crate) struct SweepArguments {
    /// Decision log: file:FOLDER; postgres://USER@HOST/DB or mysql://USER@HOST/DB, with ?log=NAME
    /// if the application names it; or etcd://HOST/NAME, which fences the log's current owner
    #[arg(long, value_name = "URL")]
    log: String,
    #[command(flatten)]
    databases: Databases,
}

impl Databases {
    async fn open(&self, global: &GlobalArguments) -> Result<Vec<AnyDatabase>, Failure> {
        global.store.refuse(&STORE_FLAGS, "name each database with --database")?;
        global.store.refuse(&ACCESS_FLAGS, "write TLS and the login into each URL")?;
        let mut stores = Vec::new();
        let mut databases = Vec::new();
        for (name, url) in crate::databases::parse(&self.databases)? {
            databases.push(AnyDatabase::connect(&name, &url).await?);
            stores.push(Store::from_url(&url, "--database")?.to_string());
        }
        global.store.set_name(stores.join(", "));
        Ok(databases)
    }
}

async fn list_prepared(database: &AnyDatabase) -> Result<Vec<Prepared>, Failure> {
    database.prepared().await.map_err(|refusal| statement_failure(database.name(), &refusal))
}

fn statement_failure(database: &str, refusal: &StatementError) -> Failure {
    let kind = if refusal.code.is_none() { Kind::Unreachable } else { Kind::Other };
    Failure::new(kind, format!("{database} refused: {refusal}"))
}

/// Lists the prepared transactions of all databases.
pub(super) async fn show(
    global: &GlobalArguments,
    arguments: OrphansArguments,
) -> Result<Outcome, Failure> {
    let OrphansArguments { databases, older_than } = arguments;
    let mut found = Vec::new();
    for database in databases.open(global).await? {
        for prepared in list_prepared(&database).await? {
            let is_old = |least| prepared.age.is_none_or(|age| age >= least);
            if older_than.is_none_or(is_old) {
                found.push((database.name().to_owned(), prepared));
            }
        }
    }
    let seconds = |prepared: &Prepared| prepared.age.map(|age| age.as_secs());
    match global.format() {
        Format::Json => {
            let row = |(database, prepared): &(String, Prepared)| {
                json!({
                    "database": database,
                    "name": prepared.name(),
                    "seconds": seconds(prepared),
                    "transaction": prepared.transaction().map(|id| id.to_string()),
                })
            };
            print_json(json!({ "prepared": found.iter().map(row).collect::<Vec<_>>() }))?;
        }
        Format::Raw => {
            for (database, prepared) in &found {
                print_line(format!("{database}\t{}", prepared.name()))?;
            }
        }
        Format::Table => {
            let mut table = output::table(&["database", "age", "name"]);
            for (database, prepared) in &found {
                let age = seconds(prepared).map_or_else(|| "-".to_owned(), |age| format!("{age}s"));
                table.add_row([database, &age, &prepared.name()]);
            }
            print(output::table_text(&table).as_bytes())?;
        }
    }
    Ok(if older_than.is_some() && !found.is_empty() { Outcome::Exit(1) } else { Outcome::Done })
}

/// Commits or rolls back one prepared transaction.
pub(super) async fn resolve(
    global: &GlobalArguments,
    arguments: ResolveArguments,
) -> Result<Outcome, Failure> {
    let ResolveArguments { databases, name, commit, .. } = arguments;
    global.store.name_at_exit();
    let mut found = Vec::new();
    for database in databases.open(global).await? {
        let names: Vec<String> =
            list_prepared(&database).await?.iter().map(Prepared::name).collect();
        // A table shows the name escaped. An exact match has priority.
        let shown = || names.iter().find(|it| printable(it.as_bytes()) == name);
        if let Some(exact) = names.iter().find(|it| **it == name).or_else(shown) {
            found.push((database, exact.clone()));
        }
    }
    match &found[..] {
        [] => {
            let message = format!("there is no prepared transaction `{name}`");
            Err(Failure::new(Kind::NotFound, message))
        }
        [(database, name)] => {
            let done = database.resolve(name, commit).await;
            done.map_err(|refusal| statement_failure(database.name(), &refusal))?;
            let ending = if commit { "committed" } else { "rolled_back" };
            super::print_if_json(global, &json!({ ending: name, "database": database.name() }))
        }
        several => {
            let names: Vec<&str> = several.iter().map(|(database, _)| database.name()).collect();
            Err(Failure::usage(format!("`{name}` is prepared in {}", names.join(", ")))
                .hint("resolve it in one --database at a time"))
        }
    }
}

/// Resolves all prepared transactions that belong to a decision log.
pub(super) async fn sweep(
    global: &GlobalArguments,
    arguments: SweepArguments,
) -> Result<Outcome, Failure> {
    init_warnings(global.format());
    global.store.name_at_exit();
    let log: EngineUrl = arguments.log.parse()?;
    if log.scheme() == "file" && !Path::new(log.path()).exists() {
        output::warn("the folder of --log is new, so it decides no branch; check its path");
    }

    let mut opening = Transactions::with_log(arguments.log);
    let databases = arguments.databases.open(global).await?;
    for database in &databases {
        opening = match database {
            AnyDatabase::Postgres(database) => opening.database(database),
            AnyDatabase::MySql(database) => opening.database(database),
        };
    }
    let transactions = opening.open().await?;
    let findings = transactions.sweep().await?;
    let mut skipped = 0;
    for database in &databases {
        // The doubts name a database that does not respond.
        let prepared = database.prepared().await.unwrap_or_default();
        let is_doubted = |it: &Prepared| findings.doubts.iter().any(|d| d.branch == it.name());
        skipped += prepared.iter().filter(|it| !is_doubted(it)).count();
    }
    let why = |kind: &InDoubtReason| match kind {
        InDoubtReason::Unreachable(why) => format!("not resolved: {why}"),
        InDoubtReason::Foreign => "belongs to another decision log or application".to_owned(),
        InDoubtReason::Lost => "committed, but the database has lost it".to_owned(),
        InDoubtReason::NoDatabase => "its database was not given with --database".to_owned(),
        _ => "in doubt".to_owned(),
    };
    if global.format() == Format::Json {
        let doubt = |doubt: &InDoubt| {
            let InDoubt { database, branch, kind, .. } = doubt;
            json!({ "database": database, "name": branch, "reason": why(kind), "why": why(kind) })
        };
        print_json(json!({
            "committed": findings.committed,
            "rolled_back": findings.rolled_back,
            "skipped": skipped,
            "doubts": findings.doubts.iter().map(doubt).collect::<Vec<_>>(),
        }))?;
    } else {
        let committed = findings.committed;
        let rolled_back = findings.rolled_back;
        print_line(format!("{committed} committed, {rolled_back} rolled back"))?;
        if skipped > 0 {
            print_line(format!("{skipped} skipped, whose coordinators still have a lease"))?;
        }
        for doubt in &findings.doubts {
            print_escaped(&format!("{}: {}: {}", doubt.database, doubt.branch, why(&doubt.kind)))?;
        }
    }
    let is_lost = findings.doubts.iter().any(|doubt| doubt.kind != InDoubtReason::Foreign);
    Ok(if is_lost { Outcome::Exit(1) } else { Outcome::Done })
}
