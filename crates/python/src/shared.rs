//! A value that running calls borrow, and that one call finally takes.

use std::sync::Arc;

use althing::Error;
use futures_util::future::BoxFuture;
use pyo3::prelude::*;
use tokio::sync::RwLock;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::call::Call;
use crate::process::{Local, Process};

/// Taking or dropping the value cancels the calls that borrow it.
pub(crate) struct Shared<T>(Local<(Handle<T>, DropGuard)>);

pub(crate) struct Handle<T> {
    value: Arc<RwLock<Option<T>>>,
    ended: CancellationToken,
}

impl<T> Shared<T> {
    pub(crate) fn new(process: &'static Process, value: T) -> Self {
        let value = Arc::new(RwLock::new(Some(value)));
        let ended = CancellationToken::new();
        Self(Local::new(process, (Handle { value, ended: ended.clone() }, ended.drop_guard())))
    }

    pub(crate) fn process(&self) -> &'static Process {
        self.0.process()
    }

    pub(crate) fn handle(&self) -> Result<Handle<T>, Error> {
        let (Handle { value, ended }, _) = self.0.get()?;
        Ok(Handle { value: value.clone(), ended: ended.clone() })
    }

    /// Reads the value without waiting. Returns `None` if it is taken.
    pub(crate) fn peek<R>(&self, read: impl FnOnce(&T) -> R) -> Result<Option<R>, Error> {
        let (Handle { value, ended }, _) = self.0.get()?;
        let value = value.try_read().ok().filter(|_| !ended.is_cancelled());
        Ok(value.and_then(|value| value.as_ref().map(read)))
    }
}

impl<T: Send + Sync + 'static> Shared<T> {
    /// Takes the value, and passes it to `end`. It does nothing if the value is taken or inherited.
    pub(crate) fn end<F: Future<Output = ()> + Send>(
        &self,
        py: Python<'_>,
        end: impl FnOnce(T) -> F + Send + 'static,
    ) -> PyResult<Call> {
        let value = self.handle().ok().map(Handle::take);
        Ok(Call::finishing(Process::current(py)?, async move {
            let Some(value) = value else { return Ok(()) };
            if let Some(value) = value.await {
                end(value).await;
            }
            Ok(())
        }))
    }
}

impl<T> Handle<T> {
    /// Runs `work` on the value. Returns `None` if the value is taken or dropped first.
    pub(crate) async fn with<R>(&self, work: impl FnOnce(&T) -> BoxFuture<'_, R>) -> Option<R> {
        let borrowing = async { Some(work(self.value.read().await.as_ref()?).await) };
        self.ended.run_until_cancelled(borrowing).await.flatten()
    }

    /// Ends all borrowing now, and returns a future of the value, unless it is taken.
    pub(crate) fn take(self) -> impl Future<Output = Option<T>> {
        self.ended.cancel();
        async move { self.value.write().await.take() }
    }
}
