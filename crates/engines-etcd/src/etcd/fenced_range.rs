//! A key range with a single writer. A new writer fences all earlier ones.

use althing_engine_api::EngineUrl;
use althing_engine_api::{Error, ErrorKind};
use althing_etcd_api::etcdserverpb::request_op::Request as Operation;
use althing_etcd_client::Retry;
use althing_macros::compile_once;

use super::connection::client_from_url;
use super::store::{Store, create_revision_is, delete, get_key, get_prefix, mod_revision_is, put};
use super::{errors, keys};

/// Exclusive access to the keys under one prefix, until another writer takes over.
#[derive(Debug)]
pub struct FencedRange {
    store: Store,
    prefix: String,
    /// The revision at which this writer took over. Every request is conditional on it.
    takeover_revision: i64,
    /// The value of the writer key. The first writer sets it, and it never changes.
    identity: String,
}

/// Maximum number of writes per transaction, within etcd's limit of operations.
pub const WRITES_MAX: usize = 100;

impl FencedRange {
    /// Takes over the range and fences the previous writer. Stores `identity` only if the range is
    /// new.
    #[compile_once]
    pub async fn take_over(mut url: EngineUrl, identity: &str) -> Result<Self, Error> {
        let prefix = keys::take_prefix(&mut url);
        let store = Store::new(&client_from_url(&mut url)?);
        let name = url.path().trim_matches('/');
        if name.is_empty() {
            let message = "the URL of a decision log must end with the log's name";
            return Err(
                Error::new(ErrorKind::Input, message).with_hint("for example `etcd://host/bank`")
            );
        }
        let prefix = format!("{prefix}althing/decisions/{name}/");
        let mut fenced_range =
            Self { store, prefix, takeover_revision: 0, identity: identity.to_owned() };
        let key = fenced_range.writer_key();
        loop {
            let found = fenced_range
                .store
                .range(get_key(&key))
                .await
                .map_err(errors::unknown_to_unreachable)?;
            let condition = match found.kvs.first() {
                Some(found) => {
                    fenced_range.identity = String::from_utf8_lossy(&found.value).into_owned();
                    mod_revision_is(&key, found.mod_revision)
                }
                None => create_revision_is(&key, 0),
            };
            let write = vec![put(&key, fenced_range.identity.as_bytes(), 0)];
            // A retried request may fail against its own first attempt. The loop then repeats.
            let done = fenced_range.store.transact(Retry::Safe, Some(condition), write, vec![]);
            let done = done.await?;
            if done.succeeded {
                fenced_range.takeover_revision = done.revision;
                return Ok(fenced_range);
            }
        }
    }

    /// Returns the value that the first writer stored.
    pub fn identity(&self) -> &str {
        &self.identity
    }

    /// Writes at most [`WRITES_MAX`] entries atomically. Returns `false` if this writer is fenced.
    #[compile_once]
    pub async fn write(&self, entries: &[(String, String)]) -> Result<bool, Error> {
        let puts =
            entries.iter().map(|(key, value)| put(&self.entry_key(key), value.as_bytes(), 0));
        Ok(self.transact(Retry::ByCaller, puts.collect()).await?.is_some())
    }

    /// Deletes at most [`WRITES_MAX`] entries, unless this writer is fenced.
    #[compile_once]
    pub async fn delete(&self, keys: &[String]) -> Result<(), Error> {
        let deletes = keys.iter().map(|key| delete(&self.entry_key(key)));
        self.transact(Retry::Safe, deletes.collect()).await?;
        Ok(())
    }

    /// Returns all entries, or `None` if this writer is fenced.
    #[compile_once]
    pub async fn read(&self) -> Result<Option<Vec<(String, String)>>, Error> {
        let range = Operation::RequestRange(get_prefix(&self.entry_key("")));
        let Some(found) = self.transact(Retry::Safe, vec![range]).await? else {
            return Ok(None);
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let entries = found.into_iter().flat_map(|range| range.kvs).map(|found| {
            let key = text(&found.key);
            (key.strip_prefix(&self.entry_key("")).unwrap_or(&key).to_owned(), text(&found.value))
        });
        Ok(Some(entries.collect()))
    }

    /// Returns what [`Self::bind`] has stored.
    #[doc(hidden)]
    #[compile_once]
    pub async fn binding(&self, name: &str) -> Result<Option<String>, Error> {
        let found = self.store.range(get_key(&self.binding_key(name))).await?;
        Ok(found.kvs.first().map(|it| String::from_utf8_lossy(&it.value).into_owned()))
    }

    /// Returns the names for which [`Self::bind`] has stored a value.
    #[doc(hidden)]
    #[compile_once]
    pub async fn bound_names(&self) -> Result<Vec<String>, Error> {
        let prefix = self.binding_key("");
        let found = self.store.range(get_prefix(&prefix)).await?;
        let names = found.kvs.iter().map(|it| String::from_utf8_lossy(&it.key[prefix.len()..]));
        Ok(names.map(String::from).collect())
    }

    /// Stores a value apart from the entries. Returns `false` if this writer is fenced.
    #[doc(hidden)]
    #[compile_once]
    pub async fn bind(&self, name: &str, value: &str) -> Result<bool, Error> {
        let write = put(&self.binding_key(name), value.as_bytes(), 0);
        Ok(self.transact(Retry::Safe, vec![write]).await?.is_some())
    }

    async fn transact(
        &self,
        retry: Retry,
        operations: Vec<Operation>,
    ) -> Result<Option<Vec<althing_etcd_api::etcdserverpb::RangeResponse>>, Error> {
        let is_writer = mod_revision_is(&self.writer_key(), self.takeover_revision);
        let done = self.store.transact(retry, Some(is_writer), operations, vec![]).await?;
        Ok(done.succeeded.then_some(done.ranges))
    }

    fn writer_key(&self) -> String {
        format!("{}writer", self.prefix)
    }

    fn binding_key(&self, name: &str) -> String {
        format!("{}bound/{name}", self.prefix)
    }

    fn entry_key(&self, key: &str) -> String {
        format!("{}committed/{key}", self.prefix)
    }
}
