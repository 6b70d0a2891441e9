use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::engine::Token;

/// How many are remembered.
const COUNT_MAX: usize = 4096;

/// What the places that were seen last are called on the server, by their tokens. That spares a
/// look at a whole line to whoever waits for one place in it, and may be forgotten at any time.
#[derive(Debug, Default)]
pub(crate) struct MemberNames(Mutex<BTreeMap<Token, String>>);

impl MemberNames {
    pub(crate) fn note(&self, token: Token, name: &str) {
        let mut names = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        names.insert(token, name.to_owned());
        if names.len() > COUNT_MAX {
            names.pop_first();
        }
    }

    pub(crate) fn of(&self, token: Token) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&token).cloned()
    }
}
