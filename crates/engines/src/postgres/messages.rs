//! Installs and calls the functions of message queues, which are in `messages.sql`.

use std::sync::Arc;

use althing_engine_api::Error;
use althing_engine_api::queue::MessageQueues;
use async_trait::async_trait;

use super::schema::Schema;
use crate::sql::messages::{self, MessageRoutines};
use crate::sql::{Row, Value};

/// Leaves the planner only index scans, and plans each query once per session. Without `jit = off`,
/// the penalty for an unavoidable sort would start the compiler in every call.
const PLANNER_SETTINGS: &str = "
  SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
  SET plan_cache_mode = force_generic_plan SET max_parallel_workers_per_gather = 0";

/// The column of a claim that is NULL if the contents must be read separately.
const BODY_COLUMN: usize = 6;

/// Creates the tables and functions beside those of locks, if they are missing.
pub(super) async fn open(schema: Arc<Schema>) -> Result<Arc<dyn MessageQueues>, Error> {
    let is_installed = || schema.has(["queue_groups", "queue_messages"], "queue_schema_1");
    if !is_installed().await? {
        let definitions = messages::expand_schema(include_str!("messages.sql"), schema.prefix());
        let installed = schema.extend(&definitions.replace("{settings}", PLANNER_SETTINGS)).await;
        // The installation fails harmlessly if another role has just created the tables.
        if !is_installed().await? {
            installed?;
        }
    }
    Ok(messages::open(Functions(schema)))
}

#[derive(Debug)]
struct Functions(Arc<Schema>);

#[async_trait]
impl MessageRoutines for Functions {
    async fn call(&self, routine: &'static str, arguments: Vec<Value>) -> Result<Vec<Row>, Error> {
        let rows = self.0.call_owned(routine, arguments).await?;
        match rows.first() {
            Some(first) if routine == "queue_claim" && first.is_null(BODY_COLUMN) => {
                let handles = rows.iter().map(|row| row.number(0)).collect::<Result<_, _>>()?;
                let arguments = vec![first.number(1)?.into(), Value::Numbers(handles)];
                self.0.call_owned("queue_read", arguments).await
            }
            _ => Ok(rows),
        }
    }
}
