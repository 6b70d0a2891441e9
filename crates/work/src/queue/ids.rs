//! The IDs of messages whose sender has chosen none.

use std::time::SystemTime;

use althing_engine_api::clock;

use super::Message;

/// The time in milliseconds, and 64 bits that start at random and count the messages of one call.
/// New IDs therefore sort last, which keeps an index on them cheap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct GeneratedId(u128);

impl GeneratedId {
    pub(super) fn next_after(previous: Option<Self>) -> Self {
        let first = || {
            let time = clock::system_time()
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default()
                .as_millis();
            time << 64 | u128::from(rand::random::<u64>())
        };
        Self(previous.map_or_else(first, |previous| previous.0 + 1))
    }

    pub(super) fn text(self) -> String {
        format!("{}{:027x}", Message::GENERATED_ID_PREFIX, self.0)
    }
}
