//! Counts the operations on the store, including those within transactions.

use althing_keyspace::{OperationReply, Reply, TxnReply};

use crate::metrics::Counter;

#[derive(Debug, Default)]
pub(crate) struct OperationCounts {
    pub(crate) puts: Counter,
    pub(crate) deletes: Counter,
    pub(crate) ranges: Counter,
    pub(crate) txns: Counter,
    pub(crate) granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) expired: Counter,
}

impl OperationCounts {
    pub(crate) fn record(&self, reply: &Reply) {
        match reply {
            Reply::Put(_) => self.puts.increment(),
            Reply::DeleteRange(_) => self.deletes.increment(),
            Reply::Txn(txn) => self.record_txn(txn),
            Reply::LeaseGrant { .. } => self.granted.increment(),
            Reply::LeaseRevoke { .. } => self.revoked.increment(),
            Reply::LeaseExpire { ids } => {
                self.expired.add(ids.len() as u64);
                self.revoked.add(ids.len() as u64);
            }
            _ => {}
        }
    }

    pub(crate) fn record_txn(&self, txn: &TxnReply) {
        self.txns.increment();
        for reply in &txn.replies {
            match reply {
                OperationReply::Put(_) => self.puts.increment(),
                OperationReply::DeleteRange(_) => self.deletes.increment(),
                OperationReply::Range(_) => self.ranges.increment(),
                OperationReply::Txn(inner) => self.record_txn(inner),
                OperationReply::Skipped => {}
            }
        }
    }
}
