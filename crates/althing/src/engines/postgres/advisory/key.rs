use std::error::Error;

use bytes::BytesMut;
use tokio_postgres::types::{IsNull, ToSql, Type, accepts, to_sql_checked};

use crate::engine::Resource;

/// What the lock of a line is known by, before the server hashes it. It is put together where it is
/// sent.
#[derive(Debug)]
pub(super) struct Key<'a>([&'a str; 5]);

impl<'a> Key<'a> {
    pub(super) fn new(prefix: &'a str, line: &'a Resource) -> Self {
        Self([prefix, " advisory ", line.kind().word(), "/", line.name()])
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
