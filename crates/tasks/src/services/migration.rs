//! Converts the record of a transaction from format 1.

use serde::Deserialize;

use super::Operation;
use super::record::Record;

/// Precedes the addresses of a step whose body is stored apart.
const SCHEME: &str = "needs-althing-0.3:";

#[derive(Deserialize)]
struct FormerFields {
    /// In Unix seconds.
    deadline: Option<u64>,
}

/// Completes `record`, which was decoded from `stored`.
pub(super) fn from_format_1(mut record: Record, stored: &[u8]) -> serde_json::Result<Record> {
    let FormerFields { deadline } = serde_json::from_slice(stored)?;
    record.deadline_ms = record.deadline_ms.or_else(|| deadline.map(milliseconds));

    for step in &mut record.steps {
        for operation in [Operation::Do, Operation::Undo] {
            if let Some(address) = step.address(operation).and_then(|it| it.strip_prefix(SCHEME)) {
                step.set_address(operation, address.to_owned());
            }
        }
    }

    // The archive keeps a record for a time after its end.
    if record.is_finished() {
        record.ended.get_or_insert(record.began);
    }
    Ok(record)
}

pub(super) const fn milliseconds(seconds: u64) -> u64 {
    seconds.saturating_mul(1000)
}
