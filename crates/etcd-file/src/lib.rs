//! Reads and writes etcd's snapshot files, and reads its data folders.
//!
//! A snapshot file is etcd's bbolt database followed by its SHA-256. [`Database`] reads one page at
//! a time, and [`Export`] writes one page at a time, so neither holds a file in memory. Both cover
//! etcd 3.4 to 3.7 on little-endian machines.
//!
//! The bbolt crates map the file into memory and write through transactions on a local file. An
//! export must stream to a client, and a damaged file must not crash an import, so the `bolt`
//! module implements the small part of the format that these two need.

mod bolt;
mod export;
mod folder;
mod import;
mod log;
mod position;
mod restored;
mod schema;

#[cfg(test)]
mod tests;

use std::io;

use althing_keyspace::{AuthState, InvalidHistory, Key};

pub use bolt::has_bolt_header;
pub use export::Export;
pub use import::Database;
pub use log::LoggedChange;
pub use position::Position;
pub use restored::Restored;
pub use schema::stored_write;

/// An error from reading one of etcd's files.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file is unreadable.
    #[error("{0}")]
    Read(#[from] io::Error),
    /// The file is not a valid database.
    #[error("the file is truncated or damaged: {0}")]
    Damaged(&'static str),
    /// The file ends without a checksum.
    #[error("the file ends without its hash: it is truncated, or a copy of etcd's database")]
    NoChecksum,
    /// The database is valid, but its keys are not.
    #[error("{0}")]
    History(#[from] InvalidHistory),
    /// The users and roles are too large for Althing.
    #[error("the users and roles exceed 16 MiB, or one of them exceeds 1 MiB")]
    AuthTooLarge,
    /// A key with its value is too large for Althing.
    #[error("a version of the key {0:?} exceeds 16 MiB")]
    PairTooLarge(Key),
    /// A running etcd holds the database.
    #[error("etcd is running on this data folder")]
    InUse,
    /// The folder has no `member/snap/db`.
    #[error("not an etcd data folder: member/snap/db is missing")]
    NotADataFolder,
    /// The folder has no write-ahead log, so the database may be outdated.
    #[error("member/wal holds no write-ahead log, so the database cannot be checked against it")]
    NoLog,
    /// The write-ahead log holds writes that the database lacks.
    #[error("the write-ahead log may hold writes that the database lacks, from index {0} on")]
    BehindLog(u64),
}

/// Returns whether `hash` is a bcrypt hash, the only kind that etcd verifies.
pub fn is_bcrypt(hash: &str) -> bool {
    hash.starts_with("$2")
}

/// Returns the users whose password etcd cannot verify, because it was set in Althing.
pub fn users_without_etcd_password(auth: &AuthState) -> Vec<String> {
    let users = auth.all_users();
    let users = users.filter(|(_, user)| user.password().is_some_and(|it| !is_bcrypt(it.expose())));
    users.map(|(name, _)| name.to_string()).collect()
}
