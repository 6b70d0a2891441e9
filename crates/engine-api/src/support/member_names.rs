//! A cache from fencing tokens to server-side key or node names.

use std::collections::BTreeMap;

use crate::engine::Token;
use crate::sync::Mutex;

/// Maximum number of cached names.
const COUNT_MAX: usize = 4096;

/// The server-side names of recently seen members, by token. It lets a waiter watch one member
/// without listing the queue. Entries may be evicted at any time.
#[derive(Debug, Default)]
pub struct MemberNameCache(Mutex<BTreeMap<Token, String>>);

impl MemberNameCache {
    /// Remembers a name, and forgets the oldest one if the cache is full.
    pub fn insert(&self, token: Token, name: &str) {
        let mut names = self.0.lock();
        names.insert(token, name.to_owned());
        if names.len() > COUNT_MAX {
            names.pop_first();
        }
    }

    /// Returns the name of the member with this token, if it is still known.
    pub fn get(&self, token: Token) -> Option<String> {
        self.0.lock().get(&token).cloned()
    }
}
