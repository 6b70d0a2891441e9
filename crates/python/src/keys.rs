//! The key-value store.

use althing::Althing;
use althing::kv::{Change, Entry, Write};
use futures_util::TryStreamExt as _;
use pyo3::prelude::*;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Record, Seconds};
use crate::stream::{Stream, resuming};

#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Keys(Py<Connection>);

#[pymethods]
impl Keys {
    #[new]
    const fn new(connection: Py<Connection>) -> Self {
        Self(connection)
    }

    fn get(&self, py: Python<'_>, key: String) -> PyResult<Call> {
        self.0.get().cancellable(py, async move |it| Ok(it.kv().get(&key).await?.map(entry)))
    }

    fn entries(&self, py: Python<'_>, prefix: String) -> PyResult<Call> {
        self.0.get().cancellable(py, async move |althing| {
            Ok(althing.kv().list(&prefix).await?.into_iter().map(entry).collect::<Vec<_>>())
        })
    }

    /// Deletes the key if `value` is `None`. The revision 0 requires that the key does not exist.
    fn write(
        &self,
        py: Python<'_>,
        key: String,
        value: Option<Vec<u8>>,
        revision: Option<u64>,
        ttl: Option<Seconds>,
    ) -> PyResult<Call> {
        let mut write = Write::delete(key);
        (write.value, write.ttl) = (value, ttl.map(|ttl| ttl.0));
        let write = match revision {
            None => write,
            Some(0) => write.if_absent(),
            Some(revision) => write.if_revision(revision),
        };
        self.0.get().finishing(py, async move |althing| althing.kv().write(write).await)
    }

    fn watch(&self, py: Python<'_>, prefix: String) -> Stream {
        let change = |change| match change {
            Change::Set(set) => Record("Change", (set.key.clone(), Some(entry(set)))),
            Change::Deleted(key) => Record("Change", (key, None)),
        };
        Stream::new(self.0.clone_ref(py), move |althing: Althing| {
            let changes = resuming(althing.kv().watch(&prefix).into_stream());
            Ok(changes.map_ok(move |changes| changes.into_iter().map(change).collect::<Vec<_>>()))
        })
    }
}

fn entry(entry: Entry) -> Record<(String, Vec<u8>, u64)> {
    Record("Entry", (entry.key, entry.value, entry.revision))
}
