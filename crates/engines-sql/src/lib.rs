//! The engines on PostgreSQL, MySQL and SQLite, with the connections and tables that transactions
//! and the outbox use.
//!
//! This crate is not for direct use, and its items can change in any release. Programs depend on
//! `althing`.
//!
//! # Reading this crate
//!
//! - `sql/pool.rs` and `slots.rs` bound the connections. `primary.rs` beside them chooses the
//!   server, from what each driver's `role.rs` finds.
//! - `sql/migrations.rs` has the rules for changing a table or routine in a user's database.
//!   `requests.rs` and `message_requests.rs` list the calls.

#![cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]

pub mod migrations;
#[cfg(feature = "mysql")]
pub mod mysql;
pub mod outbox;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg_attr(
    not(all(feature = "mysql", feature = "postgres", feature = "sqlite")),
    allow(dead_code, unused_imports, reason = "each SQL engine uses only a part of this module")
)]
mod sql;
#[cfg(feature = "sqlite")]
pub mod sqlite;

use std::sync::Arc;

use althing_engine_api::engine::Engine;
use althing_engine_api::{EngineUrl, Error, ErrorKind};
use althing_macros::compile_once;

/// Connects to the database that the URL names.
///
/// # Errors
/// The URL is invalid or names no SQL database of this build, or the database is unreachable.
#[compile_once]
pub async fn open(url: &mut EngineUrl) -> Result<Arc<dyn Engine>, Error> {
    match url.scheme() {
        #[cfg(feature = "mysql")]
        "mysql" => mysql::open(url).await,
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => postgres::open(url).await,
        #[cfg(feature = "sqlite")]
        "sqlite" => sqlite::open(url).await,
        other => {
            let message = format!("`{other}:` is no SQL database of this build");
            Err(Error::new(ErrorKind::Unsupported, message))
        }
    }
}
