//! Takes a store back to an older state, as a failover to a lagging standby does.

use std::collections::BTreeMap;
use std::sync::Arc;

use althing_engine_api::EngineUrl;
use althing_engine_api::queue::GroupName;

use crate::group::Group;
use crate::state::State;
use crate::{Memory, open_named};

/// A copy of one store.
#[derive(Debug)]
pub struct Backup {
    store: Arc<Memory>,
    state: State,
    groups: BTreeMap<GroupName, Group>,
}

impl Backup {
    /// Copies the store that the URL names.
    pub fn take(url: &EngineUrl) -> Self {
        let store = open_named(url.path());
        let state = store.state.lock().clone();
        let groups = store.queues.groups.lock().clone();
        Self { store, state, groups }
    }

    /// Undoes all changes since the copy. It wakes no watcher, so cut them off first.
    pub fn restore(self) {
        *self.store.state.lock() = self.state;
        *self.store.queues.groups.lock() = self.groups;
    }
}
