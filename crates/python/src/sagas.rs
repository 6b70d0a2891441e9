//! Starts and awaits sagas. Plans and outcomes pass as JSON.

use std::time::Duration;

use althing::services::{Coordinator, Plan, Reply, STARTS_QUEUE, SentStarts};
use pyo3::prelude::*;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Seconds, raise};
use crate::queue::{MessageRecord, message};

/// It has a lock, so a forked child makes its own.
#[pyclass(frozen, module = "althing._althing")]
pub(crate) struct Sagas(SentStarts);

#[pymethods]
impl Sagas {
    #[new]
    fn new() -> Self {
        Self(SentStarts::default())
    }

    fn start(&self, py: Python<'_>, engine: &Connection, id: String, plan: &str) -> PyResult<Call> {
        let plan = Plan::from_json(plan).map_err(raise)?;
        let sent = self.0.clone();
        engine
            .finishing(py, async move |it| Coordinator::with_sent(&it, sent).start(&id, plan).await)
    }

    /// Returns the queue and the message that start a saga from an outbox.
    fn message(&self, id: &str, plan: &str) -> PyResult<(&'static str, MessageRecord)> {
        let start = Plan::from_json(plan).and_then(|plan| self.0.add(id, plan)).map_err(raise)?;
        Ok((STARTS_QUEUE, message(start)))
    }

    fn wait(
        &self,
        py: Python<'_>,
        engine: &Connection,
        id: String,
        limit: Option<Seconds>,
    ) -> PyResult<Call> {
        let limit = limit.map_or(Duration::MAX, |it| it.0);
        let sent = self.0.clone();
        engine.cancellable(py, async move |it| {
            let status = Coordinator::with_sent(&it, sent).wait(&id, limit).await?;
            Ok(status.map(|it| it.outcome_to_json()))
        })
    }

    fn answer(
        &self,
        py: Python<'_>,
        engine: &Connection,
        key: String,
        reply: &str,
    ) -> PyResult<Call> {
        let reply = Reply::from_json(reply).map_err(raise)?;
        engine.finishing(py, async move |it| Coordinator::new(&it).answer(&key, reply).await)
    }

    fn cancel(&self, py: Python<'_>, engine: &Connection, id: String) -> PyResult<Call> {
        let sent = self.0.clone();
        engine.finishing(py, async move |it| Coordinator::with_sent(&it, sent).cancel(&id).await)
    }
}
