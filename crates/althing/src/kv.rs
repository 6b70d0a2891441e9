//! A key-value store with compare-and-set, expiring entries and watches.

pub use althing_client::kv::{Change, Kv, KvWatch, is_listed, is_reserved, reserved_prefix};
pub use althing_engine_api::engine::{Condition, Entry, ListedKey, Write};
