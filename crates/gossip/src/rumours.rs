//! Chooses the entries that a node passes on.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use crate::message::Entry;
use crate::{Datagram, transmissions};

/// The members with news, and how often each is still to be sent.
#[derive(Default)]
pub(crate) struct Rumours(BTreeMap<SocketAddr, u8>);

impl Rumours {
    pub(crate) fn add(&mut self, member: SocketAddr, members: usize) {
        self.0.insert(member, transmissions(members));
    }

    pub(crate) fn has(&self, member: SocketAddr) -> bool {
        self.0.contains_key(&member)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entries for one datagram, those first that were sent least.
    pub(crate) fn take(&mut self, entry_of: impl Fn(SocketAddr) -> Option<Entry>) -> Vec<Entry> {
        let mut order = Vec::from_iter(self.0.iter_mut());
        order.sort_by_key(|(_, left)| Reverse(**left));
        let mut entries = Vec::new();
        let mut size = 0;
        for (member, left) in order {
            let entry = entry_of(*member);
            size += entry.as_ref().map_or(0, Entry::size_max);
            if size > Datagram::CONTENT_MAX {
                break;
            }
            *left -= 1;
            entries.extend(entry);
        }
        self.0.retain(|_, left| *left > 0);
        entries
    }
}
