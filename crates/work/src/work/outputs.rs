//! What a handler leaves for others, besides its outcome.

use althing_engine_api::sync::Mutex;
use serde_json::value::RawValue;
use tokio::sync::watch;

/// The result and the progress of one attempt. Only a task that somebody follows has them.
#[derive(Debug, Default)]
pub struct Outputs {
    /// Whether anything reads the result.
    pub takes_result: bool,
    /// Whether the end is stored together with those of later attempts, so nothing may wait for it.
    pub is_batched: bool,
    /// The result as JSON.
    pub result: Mutex<Option<Box<RawValue>>>,
    /// The types of Python that this JSON lacks.
    pub result_types: Mutex<Option<serde_json::Value>>,
    /// The latest progress.
    pub progress: watch::Sender<Option<Box<RawValue>>>,
}
