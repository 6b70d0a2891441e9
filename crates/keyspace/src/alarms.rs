//! Alarms (no space, corruption) and the commands that they block.

use std::collections::BTreeSet;

use crate::digest::Digest;
use crate::keyspace::Keyspace;
use crate::{Command, Operation, Rejection, Reply};

/// Maximum number of active alarms. No cluster has this many members.
pub(crate) const ALARMS_MAX: usize = 256;

/// The problem that an alarm reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// A member is out of space. Puts and lease grants are rejected while the alarm is active.
    NoSpace = 1,
    /// A member's data differs from the others'. Client writes are rejected while the alarm is
    /// active.
    Corrupt = 2,
}

/// An alarm about one member. It stays active until a command clears it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// The reported problem.
    pub kind: AlarmKind,
    /// The ID of the affected member. It is not checked against the membership.
    pub member: u64,
}

impl AlarmKind {
    pub(crate) const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::NoSpace),
            2 => Some(Self::Corrupt),
            _ => None,
        }
    }
}

impl Keyspace {
    /// Returns the active alarms in ascending order.
    pub const fn alarms(&self) -> &BTreeSet<Alarm> {
        &self.state.alarms
    }

    /// Returns whether an alarm of this kind is active.
    pub fn has_alarm(&self, kind: AlarmKind) -> bool {
        self.state.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    pub(crate) fn set_alarm(&mut self, alarm: Alarm, is_raised: bool) -> Result<Reply, Rejection> {
        let alarms = &mut self.state.alarms;
        let is_changed = if is_raised {
            if alarms.len() >= ALARMS_MAX && !alarms.contains(&alarm) {
                return Err(Rejection::NoSpace);
            }
            alarms.insert(alarm)
        } else {
            alarms.remove(&alarm)
        };
        self.update_hash(|digest| {
            alarm.hash_into(digest);
            digest.write_u64(u64::from(is_raised));
        });
        Ok(Reply::Alarm { is_changed, revision: self.revision() })
    }

    /// Rejects the command if an active alarm blocks it.
    pub(crate) fn check_alarms(&self, command: &Command) -> Result<(), Rejection> {
        if self.state.alarms.is_empty() {
            return Ok(());
        }
        let (takes_space, writes) = match command {
            Command::Put(_) | Command::LeaseGrant { .. } => (true, true),
            Command::Txn(txn) | Command::LargeTxn(txn) => {
                let puts = |operations: &[Operation]| operations.iter().any(contains_put);
                (puts(&txn.success) || puts(&txn.failure), true)
            }
            Command::DeleteRange(_) | Command::Compact { .. } | Command::LeaseRevoke { .. } => {
                (false, true)
            }
            // The cluster needs these commands to keep running and to clear alarms.
            Command::PublishMember(_)
            | Command::LeaseExpire { .. }
            | Command::LeaseCheckpoint { .. }
            | Command::Auth(_)
            | Command::SignIn(_)
            | Command::Alarm { .. } => (false, false),
        };
        if writes && self.has_alarm(AlarmKind::Corrupt) {
            Err(Rejection::Corrupt)
        } else if takes_space && self.has_alarm(AlarmKind::NoSpace) {
            Err(Rejection::NoSpace)
        } else {
            Ok(())
        }
    }
}

fn contains_put(operation: &Operation) -> bool {
    match operation {
        Operation::Put(_) => true,
        Operation::Txn(txn) => txn.success.iter().chain(&txn.failure).any(contains_put),
        Operation::Range(_) | Operation::DeleteRange(_) => false,
    }
}

impl Alarm {
    pub(crate) fn hash_into(self, digest: &mut Digest) {
        digest.write_u64(self.kind as u64);
        digest.write_u64(self.member);
    }
}
