//! Starts and awaits sagas. Plans and outcomes pass as JSON.

use althing::services::{Coordinator, Plan, STARTS_QUEUE};
use pyo3::prelude::*;

use crate::call::Call;
use crate::connection::Connection;
use crate::convert::{Seconds, raise};
use crate::queue::{MessageRecord, message};

#[pyfunction]
pub(crate) fn start_saga(
    py: Python<'_>,
    connection: &Connection,
    id: String,
    plan: &str,
) -> PyResult<Call> {
    let plan = Plan::from_json(plan).map_err(raise)?;
    connection.finishing(py, async move |it| Coordinator::new(&it).start(&id, plan).await)
}

/// Returns the queue and the message that start a saga from an outbox.
#[pyfunction]
pub(crate) fn saga_message(id: &str, plan: &str) -> PyResult<(&'static str, MessageRecord)> {
    let start = Plan::from_json(plan).and_then(|it| it.into_message(id)).map_err(raise)?;
    Ok((STARTS_QUEUE, message(start)))
}

#[pyfunction]
pub(crate) fn wait_for_saga(
    py: Python<'_>,
    connection: &Connection,
    id: String,
    limit: Option<Seconds>,
) -> PyResult<Call> {
    let limit = limit.map_or(std::time::Duration::MAX, |it| it.0);
    connection.cancellable(py, async move |it| {
        Ok(Coordinator::new(&it).wait(&id, limit).await?.map(|it| it.outcome_to_json()))
    })
}

#[pyfunction]
pub(crate) fn cancel_saga(py: Python<'_>, connection: &Connection, id: String) -> PyResult<Call> {
    connection.finishing(py, async move |it| Coordinator::new(&it).cancel(&id).await)
}
