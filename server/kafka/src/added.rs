//! Keeps a delayed `EndTxn` from ending the next transaction of its producer (KAFKA-17754).
//!
//! In version 1 of Kafka's transactions, no field tells two transactions apart. But a client that gives up on a request
//! also gives up its connection, and adds the partitions of its next transaction on another one. So a connection
//! that has not added to the open transaction must prove that it stays open.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tidelog_broker::connections::origin::Origin;
use tidelog_proto::group::TransactionalId;
use tidelog_raft::transactions::TransactionNumber;
use tokio::time::Instant;

/// The number of ids that a connection remembers. The producer of a forgotten one only waits for that proof.
const IDS_MAX: usize = 1024;

/// The transactions to which one connection has added partitions.
pub(crate) struct AddedTransactions {
    connected_at: Instant,
    latest: Mutex<BTreeMap<TransactionalId, TransactionNumber>>,
}

impl AddedTransactions {
    /// The connection's age counts from its accept, because the delayed request may be its first.
    pub(crate) fn new(origin: &Origin) -> Self {
        let connected_at = origin.socket.as_ref().map_or_else(Instant::now, |socket| socket.accepted_at);
        Self { connected_at, latest: Mutex::default() }
    }

    pub(crate) fn note(&self, id: TransactionalId, number: TransactionNumber) {
        let mut latest = self.latest.lock();
        if latest.len() >= IDS_MAX {
            latest.clear();
        }
        latest.insert(id, number);
    }

    /// Checks that the connection has added to an open transaction, or is younger than it.
    pub(crate) fn may_end(&self, id: &TransactionalId, number: TransactionNumber, open_since: Instant) -> bool {
        self.connected_at > open_since || self.latest.lock().get(id) == Some(&number)
    }
}
