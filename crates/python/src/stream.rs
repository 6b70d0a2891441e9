//! A stream whose items Python takes one call at a time.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use althing::backoff::Backoff;
use althing::{Althing, Error};
use futures_util::stream::{BoxStream, Peekable, unfold};
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use pyo3::IntoPyObjectExt as _;
use pyo3::prelude::*;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::call::{Call, Conversion, Output};
use crate::connection::{Connection, PerProcess};

/// It opens on the first call in each process.
#[pyclass(frozen, generic, module = "althing._althing")]
pub(crate) struct Stream {
    source: StreamFactory,
    items: PerProcess<Mutex<Option<Items>>>,
    closed: CancellationToken,
}

enum StreamFactory {
    Engine(Py<Connection>, Arc<dyn Fn(Althing) -> Result<Items, Error> + Send + Sync>),
    Other(Arc<dyn Fn() -> Result<Items, Error> + Send + Sync>),
}

type Items = Peekable<BoxStream<'static, Result<Item, Error>>>;

struct Item(Conversion);

impl<'py> IntoPyObject<'py> for Item {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Self::Output> {
        Ok(self.0(py)?.into_bound(py))
    }
}

impl Stream {
    pub(crate) fn new<T: Output, S>(
        connection: Py<Connection>,
        open: impl Fn(Althing) -> Result<S, Error> + Send + Sync + 'static,
    ) -> Self
    where
        S: futures_util::Stream<Item = Result<T, Error>> + Send + 'static,
    {
        Self::of(StreamFactory::Engine(
            connection,
            Arc::new(move |althing| open(althing).map(items)),
        ))
    }

    pub(crate) fn without_engine<T: Output, S>(
        open: impl Fn() -> Result<S, Error> + Send + Sync + 'static,
    ) -> Self
    where
        S: futures_util::Stream<Item = Result<T, Error>> + Send + 'static,
    {
        Self::of(StreamFactory::Other(Arc::new(move || open().map(items))))
    }

    fn of(source: StreamFactory) -> Self {
        Self { source, items: PerProcess::new(), closed: CancellationToken::new() }
    }
}

#[pymethods]
impl Stream {
    /// Returns the next item, and up to `limit` if more are ready. The list is empty at the end.
    #[pyo3(signature = (limit = 1))]
    fn next(&self, py: Python<'_>, limit: usize) -> PyResult<Call> {
        let (process, items) = self.items.get(py)?;
        let closed = self.closed.clone();
        match &self.source {
            StreamFactory::Engine(connection, open) => {
                let open = open.clone();
                connection
                    .get()
                    .cancellable(py, move |it| next(items, closed, limit, move || open(it)))
            }
            StreamFactory::Other(open) => {
                let open = open.clone();
                Ok(Call::cancellable(process, next(items, closed, limit, move || open())))
            }
        }
    }

    /// Ends the stream, also for the calls that wait.
    fn close(&self) {
        self.closed.cancel();
        self.items.take();
    }
}

fn items<T: Output>(
    values: impl futures_util::Stream<Item = Result<T, Error>> + Send + 'static,
) -> Items {
    values.map_ok(|value| Item(Box::new(|py| value.into_py_any(py)))).boxed().peekable()
}

async fn next(
    items: Arc<Mutex<Option<Items>>>,
    closed: CancellationToken,
    limit: usize,
    open: impl FnOnce() -> Result<Items, Error>,
) -> Result<Vec<Item>, Error> {
    let next = async {
        let mut items = items.lock().await;
        let stream = items.take().map_or_else(open, Ok)?;
        let mut stream = Pin::new(items.insert(stream));
        let mut batch = Vec::from_iter(stream.try_next().await?);
        // An error waits for the next call.
        while batch.len() < limit
            && let Some(Some(Ok(item))) = stream.as_mut().next_if(Result::is_ok).now_or_never()
        {
            batch.push(item);
        }
        Ok(batch)
    };
    closed.run_until_cancelled(next).await.unwrap_or_else(|| Ok(Vec::new()))
}

/// Returns a watch that waits for an unreachable engine, and then reports what it has missed.
pub(crate) fn resuming<T: Send + 'static>(
    watch: BoxStream<'static, Result<T, Error>>,
) -> BoxStream<'static, Result<T, Error>> {
    Box::pin(unfold(watch, async |mut watch| {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
        let mut is_reported = false;
        loop {
            match watch.next().await? {
                Err(error) if error.is_transient() => {
                    if !std::mem::replace(&mut is_reported, true) {
                        tracing::warn!(target: "althing", %error, "a watch waits for the engine");
                    }
                    backoff.pause().await;
                }
                item => return Some((item, watch)),
            }
        }
    }))
}
