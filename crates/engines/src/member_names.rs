//! A cache from fencing tokens to server-side key or node names.

use std::collections::BTreeMap;

use althing_engine_api::engine::Token;
use althing_engine_api::sync::Mutex;

/// Maximum number of cached names.
const COUNT_MAX: usize = 4096;

/// The server-side names of recently seen members, by token. It lets a waiter watch one member
/// without listing the queue. Entries may be evicted at any time.
#[derive(Debug, Default)]
pub(crate) struct MemberNameCache(Mutex<BTreeMap<Token, String>>);

impl MemberNameCache {
    pub(crate) fn insert(&self, token: Token, name: &str) {
        let mut names = self.0.lock();
        names.insert(token, name.to_owned());
        if names.len() > COUNT_MAX {
            names.pop_first();
        }
    }

    pub(crate) fn get(&self, token: Token) -> Option<String> {
        self.0.lock().get(&token).cloned()
    }
}
