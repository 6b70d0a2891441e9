//! Values in the engine's keys. A large one takes several, because engines limit a request.

use std::time::Duration;

use althing_client::kv::{Kv, Write};
use althing_engine_api::{Error, ErrorKind};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::record::new_token;
use super::value::Value;

const CHUNK_BYTES: usize = 512 << 10;

/// A value, or the keys that hold it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stored {
    Inline(Value),
    /// Each write has a name of its own, so a reader never mixes the chunks of two.
    Chunks {
        name: String,
        count: usize,
    },
}

/// The keys with one prefix, which all expire after one time.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    pub(super) kv: Kv,
    pub(super) prefix: String,
    pub(super) ttl: Duration,
}

impl Folder {
    /// Writes a value that exceeds `inline_max` bytes.
    pub(super) async fn store(&self, value: &Value, inline_max: usize) -> Result<Stored, Error> {
        let bytes = to_json(value);
        if bytes.len() <= inline_max {
            return Ok(Stored::Inline(value.clone()));
        }

        let name = new_token();
        for (index, chunk) in bytes.chunks(CHUNK_BYTES).enumerate() {
            self.kv.write(self.put(&format!("values/{name}/{index}"), chunk)).await?;
        }
        Ok(Stored::Chunks { name, count: bytes.len().div_ceil(CHUNK_BYTES) })
    }

    /// Returns `None` if the value has expired or was deleted.
    pub(super) async fn load(&self, stored: &Stored) -> Result<Option<Value>, Error> {
        let (name, count) = match stored {
            Stored::Inline(value) => return Ok(Some(value.clone())),
            Stored::Chunks { name, count } => (name, *count),
        };

        let mut bytes = Vec::new();
        for index in 0..count {
            let key = self.key(&format!("values/{name}/{index}"));
            let Some(chunk) = self.kv.get(&key).await? else { return Ok(None) };
            bytes.extend(chunk.value);
        }
        from_json(&bytes).map(Some)
    }

    pub(super) fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    pub(super) fn put(&self, name: &str, value: impl AsRef<[u8]>) -> Write {
        Write::put(self.key(name), value).ttl(self.ttl)
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("stored types have a form in JSON")
}

pub(super) fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(unreadable_error)
}

pub(super) fn unreadable_error(error: serde_json::Error) -> Error {
    Error::new(ErrorKind::Unsupported, "this version cannot read what is stored of a task")
        .with_source(error)
        .with_hint("upgrade Althing")
}
