//! What one attempt sends, to a URL or to a task.

use std::time::Duration;

use althing_transaction::transaction::Barrier;
use reqwest::StatusCode;
use serde_json::value::RawValue;

use super::headers::Headers;
use super::machines::Call;
use super::record::Record;
use super::{Operation, body};
use crate::tasks::step::KEY_HEADER;

pub(super) struct Request {
    /// The name of the call, and the trace.
    pub(super) context: Headers,
    /// The caller's headers. A task gets none, because operators see its message.
    pub(super) secrets: Headers,
    pub(super) body: String,
    pub(super) timeout: Duration,
    /// The HTTP statuses that refuse it.
    pub(super) refusals: Vec<u16>,
    pub(super) has_callback: bool,
}

impl Request {
    pub(super) fn new(id: &str, record: &Record, call @ (operation, number): Call) -> Self {
        let branch = &record.branches()[number];
        let mut context = record.trace.clone();
        let values =
            [record.transaction_header_value(id), number.to_string(), operation.to_string()];
        context.0.extend(Barrier::HEADERS.map(str::to_owned).into_iter().zip(values));
        context.0.insert(KEY_HEADER.to_owned(), record.call_key(id, call));

        let refusals = match operation {
            Operation::Do => [&branch.refusals[..], &[StatusCode::CONFLICT.as_u16()]].concat(),
            _ => Vec::new(),
        };
        Self {
            context,
            secrets: branch.headers.clone(),
            body: body_with_inputs(record, call),
            timeout: branch.timeout(operation),
            refusals,
            has_callback: branch.callback_seconds.is_some(),
        }
    }
}

fn body_with_inputs(record: &Record, (operation, number): Call) -> String {
    let branch = &record.branches()[number];
    if branch.inputs.is_empty() {
        return branch.body.get().to_owned();
    }

    let mut fields = body::fields(&branch.body).unwrap_or_default();
    for (name, source) in &branch.inputs {
        if *source != number || operation != Operation::Do {
            let result = record.results.get(source).map_or(RawValue::NULL, |result| result);
            fields.insert(name.clone(), result);
        }
    }
    serde_json::to_string(&fields).expect("the fields are JSON")
}
