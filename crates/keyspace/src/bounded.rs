//! Applies a command only if it is short, so that a server can run long commands on another thread.

use althing_core::Index;
use bytes::Bytes;

use crate::txn::ReadBudget;
use crate::{AuthorizedCommand, Command, Key, Keyspace, Operation, Rejection, Reply, Txn};

impl Keyspace {
    /// Works like [`Self::apply`] if `is_awaited`, and like [`Self::apply_without_reads`]
    /// otherwise. Returns `None` and changes nothing if the command can visit more than `keys_max`
    /// keys.
    ///
    /// Values that fill most of `command` are stored as slices of it, without a copy.
    ///
    /// # Panics
    /// `index` is not greater than the last applied index.
    pub fn apply_within_key_limit(
        &mut self,
        index: Index,
        command: &Bytes,
        is_awaited: bool,
        keys_max: usize,
    ) -> Option<Result<Reply, Rejection>> {
        let command = AuthorizedCommand::decode(&self.state, command);
        if let Ok(command) = &command {
            KeyBudget { keyspace: self, left: keys_max, counts_reads: is_awaited }
                .charge_command(command)?;
        }
        self.skip_entry(index);
        let budget = if is_awaited { ReadBudget::default() } else { ReadBudget::exhausted() };
        Some(command.and_then(|command| self.execute(command, budget)))
    }
}

/// Counts the keys in ranges and leases. Each method returns `None` when the budget is exceeded.
struct KeyBudget<'a> {
    keyspace: &'a Keyspace,
    left: usize,
    counts_reads: bool,
}

impl KeyBudget<'_> {
    fn charge_command(&mut self, command: &Command) -> Option<()> {
        match command {
            Command::DeleteRange(delete) => self.charge_range(&delete.key, &delete.range_end),
            Command::Txn(txn) | Command::LargeTxn(txn) => self.charge_txn(txn),
            Command::LeaseRevoke { id } => self.charge_lease(*id),
            Command::LeaseExpire { ids } => ids.iter().try_for_each(|id| self.charge_lease(*id)),
            Command::Put(_)
            | Command::Compact { .. }
            | Command::PublishMember(_)
            | Command::LeaseGrant { .. }
            | Command::LeaseCheckpoint { .. }
            | Command::Auth(_)
            | Command::SignIn(_)
            | Command::Alarm { .. } => Some(()),
        }
    }

    fn charge_txn(&mut self, txn: &Txn) -> Option<()> {
        txn.compare
            .iter()
            .try_for_each(|compare| self.charge_range(&compare.key, &compare.range_end))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|operation| match operation {
            Operation::Range(range) if self.counts_reads => {
                self.spend(self.keyspace.read_cost(range, self.left.saturating_add(1)))
            }
            Operation::Range(_) => Some(()),
            Operation::Put(_) => self.spend(1),
            Operation::DeleteRange(delete) => self.charge_range(&delete.key, &delete.range_end),
            Operation::Txn(txn) => self.charge_txn(txn),
        })
    }

    fn charge_range(&mut self, key: &Key, range_end: &Key) -> Option<()> {
        self.spend(self.keyspace.count_keys(key, range_end, self.left.saturating_add(1)))
    }

    fn charge_lease(&mut self, id: i64) -> Option<()> {
        self.spend(self.keyspace.lease(id).map_or(0, |lease| lease.keys().len()))
    }

    fn spend(&mut self, keys: usize) -> Option<()> {
        self.left = self.left.checked_sub(keys)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DeleteRange, Put};

    #[test]
    fn every_way_to_delete_many_keys_is_bounded() {
        let mut original = Keyspace::new();
        let puts = ["a", "b", "c"].map(|key| Command::Put(Put { lease: 1, ..Put::new(key, "") }));
        for command in std::iter::once(Command::LeaseGrant { id: 1, ttl: 9 }).chain(puts) {
            original.apply_command(original.applied().next(), command).expect("a valid command");
        }
        let hash = original.hash();
        let index = original.applied().next();
        let delete = DeleteRange { key: "a".into(), range_end: "z".into(), prev_kv: false };
        let txn = |operation| Txn { success: vec![operation], ..Txn::default() };
        for command in [
            Command::DeleteRange(delete.clone()),
            Command::Txn(txn(Operation::Txn(txn(Operation::DeleteRange(delete))))),
            Command::LeaseRevoke { id: 1 },
            Command::LeaseExpire { ids: vec![1] },
        ] {
            let mut copy = original.clone();
            let mut bytes = Vec::new();
            command.encode(&mut bytes);
            let bytes = Bytes::from(bytes);
            assert_eq!(copy.apply_within_key_limit(index, &bytes, true, 2), None, "{command:?}");
            assert_eq!(copy.hash(), hash);
            let expected = original.clone().apply(index, &bytes);
            assert_eq!(copy.apply_within_key_limit(index, &bytes, true, 3), Some(expected));
            assert_eq!((copy.key_count(), original.hash()), (0, hash));
        }
    }
}
