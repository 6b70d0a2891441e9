//! Reads and writes several keys in one statement, so that they share a round trip and a sync.

use althing_engine_api::Error;
use althing_engine_api::engine::{Entry, Write, Written};
use althing_macros::prove_send_once;
use async_trait::async_trait;

use super::schema::Schema;
use crate::sql::requests::ttl_micros;
use crate::sql::{Batches, Value, encode_condition};

#[async_trait]
#[prove_send_once]
impl Batches for Schema {
    async fn read(&self, keys: &[String]) -> Result<Vec<Option<Entry>>, Error> {
        let wanted = Value::Texts(keys.iter().cloned().map(Some).collect());
        let mut entries = vec![None; keys.len()];
        for row in self.call("reads", vec![wanted]).await? {
            let index = row.count(0)? as usize;
            let key = keys[index].clone();
            entries[index] = Some(Entry { key, revision: row.count(1)?, value: row.bytes(2)? });
        }
        Ok(entries)
    }

    async fn write(&self, writes: &[Write]) -> Result<Vec<Written>, Error> {
        // Each write locks its key until the commit. One order keeps two batches from a deadlock.
        let mut order = Vec::from_iter(0..writes.len());
        order.sort_by_key(|index| &writes[*index].key);
        let sorted = || order.iter().map(|index| &writes[*index]);
        let arguments = vec![
            Value::Texts(sorted().map(|it| Some(it.key.clone())).collect()),
            Value::Numbers(sorted().map(|it| encode_condition(it.condition)).collect()),
            Value::Blobs(sorted().map(|it| it.value.clone()).collect()),
            Value::Numbers(sorted().map(|it| ttl_micros(it).unwrap_or(0)).collect()),
            self.search_path().into(),
        ];
        let mut written = vec![Written::Refused; writes.len()];
        for row in self.call("writes", arguments).await? {
            written[order[row.count(0)? as usize]] = Written::Done(row.count(1)?);
        }
        Ok(written)
    }
}
