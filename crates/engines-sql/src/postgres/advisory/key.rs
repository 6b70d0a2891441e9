//! The text from which PostgreSQL derives the ID of an advisory lock.

use std::error::Error;

use althing_engine_api::engine::Resource;
use bytes::BytesMut;
use tokio_postgres::types::{IsNull, ToSql, Type, accepts, to_sql_checked};

/// The name of a lock, which the server hashes to 64 bits. Its parts are written directly into the
/// request, to avoid an allocation.
#[derive(Debug)]
pub(super) struct Key<'a>([&'a str; 5]);

impl<'a> Key<'a> {
    pub(super) fn new(prefix: &'a str, resource: &'a Resource) -> Self {
        Self([prefix, " advisory ", resource.kind().word(), "/", resource.name()])
    }

    pub(super) fn text(&self) -> String {
        self.0.concat()
    }
}

impl ToSql for Key<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        self.0.iter().for_each(|part| out.extend_from_slice(part.as_bytes()));
        Ok(IsNull::No)
    }

    accepts!(TEXT);
    to_sql_checked!();
}
