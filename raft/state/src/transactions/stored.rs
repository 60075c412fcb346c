//! Encodes the entries and the state of a participant. Those of a coordinator are in `coordinator/stored.rs`.

use bytes::Bytes;
use prost::Message;
use tidelog_proto::ids::{Offset, ProducerId};

use self::messages::entry::Step;
use super::ledger::Ended;
use super::{Begin, End, Ledger, LedgerEntry, OpenTransaction, Outcome, ProducerIdAndEpoch, TransactionNumber};
use crate::stored::{Stored, StoredEntry, StoredError, stored_entries, stored_field, stored_structs};

/// Messages of `raft/state/proto/transactions.proto`.
#[allow(unreachable_pub, reason = "generated code")]
mod messages {
    include!("../generated/tidelog.transactions.rs");
}

/// Error from decoding an entry or a ledger. Permanent: do not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("transaction state has an unknown encoding, possibly from a later release")]
pub struct StoredLedgerError;

impl From<StoredError> for StoredLedgerError {
    fn from(_: StoredError) -> Self {
        Self
    }
}

impl LedgerEntry {
    /// Encodes the entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let step = match self {
            Self::Begin(Begin { transactional_id, producer, number }) => Step::Begin(messages::Begin {
                transactional_id: transactional_id.stored(),
                producer_id: producer.id.stored(),
                epoch: producer.epoch.stored(),
                number: number.0,
            }),
            Self::End(end) => Step::End(end.stored()),
        };
        messages::Entry { step: Some(step) }.encode_to_vec().into()
    }

    /// Decodes an entry. Safe for arbitrary bytes.
    ///
    /// # Errors
    /// The bytes are not exactly what [`LedgerEntry::encode`] returns.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredLedgerError> {
        let entry = match messages::Entry::decode(bytes).ok().and_then(|entry| entry.step).ok_or(StoredLedgerError)? {
            Step::Begin(begin) => Self::Begin(Begin {
                transactional_id: Stored::restored(begin.transactional_id, "transactional_id")?,
                producer: producer(begin.producer_id, begin.epoch)?,
                number: TransactionNumber(begin.number),
            }),
            Step::End(end) => Self::End(Stored::restored(end, "end")?),
        };
        if entry.encode() == bytes { Ok(entry) } else { Err(StoredLedgerError) }
    }
}

impl Ledger {
    /// Encodes the ledger. The result is empty for a participant that has never had a transaction.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let aborted = self.aborted.iter().map(|(producer, range)| messages::Aborted {
            producer_id: producer.id.stored(),
            epoch: producer.epoch.stored(),
            first_offset: range.start.get(),
            length: range.end.get() - range.start.get(),
        });
        let ended = self.ended.iter().map(|(producer_id, ended)| messages::Ended {
            producer_id: producer_id.stored(),
            number: ended.number.0,
            commit: ended.outcome.stored(),
            time_ms: ended.time_ms,
            aborted_since: ended.aborted_since.stored(),
        });
        let runs = self.aborted.runs().map(|(producer_id, range)| messages::AbortedRun {
            producer_id: producer_id.stored(),
            first_offset: range.start.get(),
            length: range.end.get() - range.start.get(),
        });
        let open = self.open.stored();
        let compacted_to = self.aborted.compacted_to.get();
        messages::Ledger {
            open,
            ended: ended.collect(),
            aborted: aborted.collect(),
            compacted_to,
            runs: runs.collect(),
        }
        .encode_to_vec()
        .into()
    }

    /// Decodes a ledger. Safe for arbitrary bytes.
    ///
    /// # Errors
    /// The bytes are not exactly what [`Ledger::encode`] returns.
    pub fn decode(bytes: &[u8]) -> Result<Self, StoredLedgerError> {
        let stored = messages::Ledger::decode(bytes).map_err(|_| StoredLedgerError)?;
        let mut ledger = Self { open: Stored::restored(stored.open, "open")?, ..Self::default() };
        ledger.unstable = ledger.open.values().filter_map(|open| open.first_offset).collect();
        for messages::Ended { producer_id, number, commit, time_ms, aborted_since } in stored.ended {
            let aborted_since = aborted_since.map(Offset::new);
            let ended =
                Ended { number: TransactionNumber(number), outcome: Outcome::of(commit), time_ms, aborted_since };
            ledger.ended.insert(ProducerId::new(producer_id), ended);
        }
        for range in stored.aborted {
            let end = range.first_offset.checked_add(range.length).ok_or(StoredLedgerError)?;
            let offsets = Offset::new(range.first_offset)..Offset::new(end);
            ledger.aborted.insert(producer(range.producer_id, range.epoch)?, offsets);
        }
        for run in stored.runs {
            let end = run.first_offset.checked_add(run.length).ok_or(StoredLedgerError)?;
            ledger
                .aborted
                .insert_run(ProducerId::new(run.producer_id), Offset::new(run.first_offset)..Offset::new(end));
        }
        ledger.aborted.compacted_to = Offset::new(stored.compacted_to);
        if ledger.encode() == bytes { Ok(ledger) } else { Err(StoredLedgerError) }
    }
}

fn producer(id: u64, epoch: u32) -> Result<ProducerIdAndEpoch, StoredError> {
    Ok(ProducerIdAndEpoch { id: ProducerId::new(id), epoch: Stored::restored(epoch, "epoch")? })
}

stored_field!(TransactionNumber = u64: |number| number.0, |number| Some(Self(number)));
stored_field!(Outcome = bool: |outcome| *outcome == Self::Commit, |commit| Some(Self::of(commit)));

stored_structs! {
    End = End { [outcome = commit] producer_id, number }
}

stored_entries! {
    producer_id: ProducerId => OpenTransaction = Open { epoch, number, transactional_id, first_offset, began_ms }
}
