//! Ties the name of a database to that database.
//!
//! Another one under the same name lacks the markers of its commits, so a sweep would roll their
//! other branches back. The log therefore stores a random token for each name, and the database has
//! a lasting marker with it.

use std::collections::BTreeMap;

use althing_client::logging;
use althing_engine_api::sync::Mutex;
use althing_engine_api::{Error, ErrorKind};

use super::connection::StatementError;
use super::database::Resolver;
use super::log::DecisionLog;

pub(super) struct DatabaseBindings {
    /// Retries use the same one, so that they add no further markers.
    token: String,
    /// Whether the last attempt to bind a name has succeeded.
    attempts: Mutex<BTreeMap<String, bool>>,
}

impl DatabaseBindings {
    pub(super) fn new() -> Self {
        Self { token: format!("{:016x}", rand::random::<u64>()), attempts: Mutex::default() }
    }

    /// Ties the name to this database, which is safe only while no branch of the `registered`
    /// databases is in doubt. A failure stops nothing, because a standby takes part too.
    pub(super) async fn bind_name(
        &self,
        log: &dyn DecisionLog,
        database: &dyn Resolver,
        registered: &[&str],
    ) {
        let name = database.name();
        if self.attempts.lock().get(name) == Some(&true) {
            return;
        }

        let result = ensure_bound(log, database, &self.token, registered).await;
        let before = self.attempts.lock().insert(name.to_owned(), result.is_ok());
        if let (Err(error), None) = (result, before) {
            logging::warn!(%error, "cannot tie the name `{name}` to its database; sweeps retry");
        }
    }
}

/// Fails if the log knows another database under this name.
pub(super) async fn check_binding(
    log: &dyn DecisionLog,
    database: &dyn Resolver,
) -> Result<(), Error> {
    if is_bound_database(log, database).await? != Some(false) {
        return Ok(());
    }
    let name = database.name();
    let message = format!("the decision log knows another database under the name `{name}`");
    Err(Error::new(ErrorKind::Input, message)
        .with_hint("check its URL; a new database needs a new name"))
}

/// Returns whether this is the database that the log knows under its name, or `None` if the name is
/// not bound.
async fn is_bound_database(
    log: &dyn DecisionLog,
    database: &dyn Resolver,
) -> Result<Option<bool>, Error> {
    let Some(token) = log.binding(database.name()).await? else { return Ok(None) };
    let found = database.has_lasting_marker(&binding_marker(log, database, &token)).await;
    found.map(Some).map_err(|error| unusable_database_error(database, &error))
}

async fn ensure_bound(
    log: &dyn DecisionLog,
    database: &dyn Resolver,
    token: &str,
    registered: &[&str],
) -> Result<(), Error> {
    match is_bound_database(log, database).await? {
        None => {}
        Some(false) if !log.is_shared() => require_all_databases(log, registered).await?,
        Some(_) => return Ok(()),
    }

    let added = database.add_lasting_marker(&binding_marker(log, database, token)).await;
    added.map_err(|error| unusable_database_error(database, &error))?;
    log.bind(database.name(), token).await
}

/// A database that no sweep has seen can have a branch that the former database decides.
async fn require_all_databases(log: &dyn DecisionLog, registered: &[&str]) -> Result<(), Error> {
    let known = log.bound_names().await?;
    let Some(missing) = known.iter().find(|name| !registered.contains(&name.as_str())) else {
        return Ok(());
    };
    let message =
        format!("the log knows another database by that name, and `{missing}` is missing");
    Err(Error::new(ErrorKind::Input, message)
        .with_hint("check its URL; a new database needs all others, or a new name"))
}

fn binding_marker(log: &dyn DecisionLog, database: &dyn Resolver, token: &str) -> String {
    // The token comes from storage, and goes into a statement.
    let token = token.replace(|character: char| !character.is_ascii_hexdigit(), "");
    format!("log:{:016x}:{token}{}", log.log_id(), database.name())
}

fn unusable_database_error(database: &dyn Resolver, error: &StatementError) -> Error {
    Error::new(ErrorKind::Unreachable, format!("cannot use {}: {error}", database.name()))
}
