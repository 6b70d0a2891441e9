//! One running member of either cluster.

use std::time::Duration;

use althing_consensus::replication::{Machine, Message, Options, Protocol};
use althing_consensus::{Output, ProposalId, RecoveredState, Replica as _};
use althing_core::{
    ClusterId, ClusterIdentity, Configuration, NodeId, Outbox, Payload, Random, Record, Time,
};
use althing_storage::recognition::IdentityRecord;
use althing_storage::{Identity, Options as StorageOptions, PeerPositions, Store, Wal};

use super::{FIRST, Harm};
use crate::disk::SimDisk;

const HEALTHY: &str = "the disk has no fault";

pub(super) struct Node<P: Protocol> {
    pub(super) replica: Machine<P>,
    pub(super) record: IdentityRecord,
    pub(super) positions: PeerPositions,
    pub(super) outbox: Outbox<Message<P>>,
    /// What the clients of its cluster write.
    command: [u8; 1],
    disk: SimDisk,
    wal: Wal<SimDisk>,
}

/// Returns the member ID on a machine, which its namesake has too.
pub(super) fn id_of(machine: usize) -> NodeId {
    NodeId::new((machine % FIRST.len()) as u64 + 1).expect("not zero")
}

impl<P: Protocol> Node<P> {
    pub(super) fn start(machine: usize, disk: SimDisk, random: &mut Random, now: Time) -> Self {
        let node = id_of(machine);
        let identity = Identity { cluster: ClusterId(1), node, protocol: String::new() };
        let sizes = StorageOptions { segment_size: 64 << 10, first_segment_size: 64 << 10 };
        let opened = Store::open(disk.clone(), identity, sizes, random.next_u64()).expect(HEALTHY);
        let has_log = !opened.recovered.entries.is_empty();
        let state = RecoveredState {
            promise: opened.recovered.promise,
            configuration: Configuration::of(FIRST.map(id_of)),
            entries: opened.recovered.entries,
            acceptances: opened.recovered.acceptances,
            ..RecoveredState::default()
        };
        let options = Options {
            election_timeout: Duration::from_millis(200),
            heartbeat_interval: Duration::from_millis(40),
            ..Options::default()
        };
        let record = IdentityRecord::load(&disk).expect(HEALTHY);
        Self {
            replica: Machine::new(node, options, state, random.next_u64(), now),
            record: record.unwrap_or_else(|| IdentityRecord::new(has_log)),
            positions: PeerPositions::default(),
            outbox: Outbox::default(),
            command: [u8::from(FIRST.contains(&machine))],
            disk,
            wal: opened.wal,
        }
    }

    /// Only a leader succeeds.
    pub(super) fn propose_identity(&mut self, random: &mut Random, now: Time) {
        if self.replica.status().configuration.identity().is_none() {
            let _ =
                self.replica.reconfigure(now, &ClusterIdentity::new(random.next_u64()).changes());
        }
    }

    pub(super) fn save_record(&mut self) {
        let committed = self.replica.configuration_at(self.replica.status().commit);
        if let Some(identity) = committed.and_then(|configuration| configuration.identity()) {
            self.record.commit(identity);
        }
        if IdentityRecord::load(&self.disk).expect(HEALTHY).as_ref() != Some(&self.record) {
            self.record.save(&self.disk).expect(HEALTHY);
        }
    }

    pub(super) fn step(&mut self, random: &mut Random, now: Time) -> Result<(), Harm> {
        self.replica.tick(now);
        if random.chance(0.02) {
            let _ = self.replica.propose(now, ProposalId(random.next_u64()), self.command.into());
        }
        let mut outputs = Vec::new();
        self.replica.drain(now, &mut outputs);
        for output in outputs {
            match output {
                Output::Persist { op, records } => {
                    if records.iter().any(|record| self.is_foreign(record)) {
                        return Err(Harm::MixedLogs);
                    }
                    self.wal.commit(&records).expect(HEALTHY);
                    self.outbox.persisted(op);
                    self.replica.persisted(now, op);
                }
                Output::Send(message) => self.outbox.push(message),
                _ => {}
            }
        }
        let status = self.replica.status();
        for (member, matched) in status.matched {
            self.positions.record(member, status.commit.min(matched));
        }
        Ok(())
    }

    fn is_foreign(&self, record: &Record) -> bool {
        let Record::Append(entries) = record else { return false };
        entries.iter().any(
            |entry| matches!(&entry.payload, Payload::Command(bytes) if **bytes != self.command),
        )
    }
}
