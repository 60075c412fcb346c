//! Encoding of a coordinator's transactional ids and staged offsets, and of the commands that change them.

use bytes::Bytes;
use tidelog_proto::group::{GroupId, TransactionalId};
use tidelog_proto::ids::ProducerId;

use super::messages;
use super::messages::commit_latest::By as CommitBy;
use super::messages::stage_offsets::By as StageBy;
use super::messages::transaction::Step;
use crate::coordinator::staged::{StagedOffsets, staged_bytes};
use crate::coordinator::{Committer, CoordinatorState, StagedBy};
use crate::stored::{Stored, StoredEntry, StoredError, stored_entries, stored_field, stored_structs, stored_variants};
use crate::transactions::{
    ActiveTransaction, Begin, Decision, End, EndCause, Ledger, LedgerEntry, ProducerIdAndEpoch, TransactionCommand,
    TransactionStep, TransactionalProducer,
};

impl CoordinatorState {
    /// Returns the snapshot without the groups.
    pub(super) fn stored_transactions(&self) -> messages::Groups {
        let staged = self.staged.iter().flat_map(|(group_id, staged)| {
            staged.iter().map(|(producer_id, staged)| messages::Staged {
                group_id: group_id.stored(),
                producer_id: producer_id.stored(),
                epochs: staged.epochs.values().map(Stored::stored).collect(),
                offsets: staged.offsets.stored(),
            })
        });
        messages::Groups {
            groups: Vec::new(),
            transactions: self.transactions.all().map(|(id, state)| state.stored_entry(id)).collect(),
            ledger: self.ledger.encode(),
            staged: staged.collect(),
        }
    }

    /// Restores the state without the groups.
    pub(super) fn restored_transactions(stored: messages::Groups) -> Result<Self, StoredError> {
        let ledger = Ledger::decode(&stored.ledger).map_err(|_| StoredError::NotOurs)?;
        let mut state = Self { ledger, ..Self::default() };
        for stored in stored.transactions {
            let (id, producer) = TransactionalProducer::restored_entry(stored)?;
            state.transactions.put(id, producer);
        }
        for messages::Staged { group_id, producer_id, offsets, epochs } in stored.staged {
            let (group_id, producer_id) = (GroupId::restored(group_id, "group_id")?, ProducerId::new(producer_id));
            state.ledger.open(producer_id).ok_or(StoredError::NotOurs)?;
            let mut staged = StagedOffsets { offsets: Stored::restored(offsets, "offsets")?, ..Default::default() };
            staged.epochs = staged.offsets.keys().copied().zip(Vec::restored(epochs, "epochs")?).collect();
            if staged.epochs.len() != staged.offsets.len() {
                return Err(StoredError::NotOurs);
            }
            state.bytes += staged_bytes(&group_id, &staged.offsets);
            state.staged.entry(group_id).or_default().insert(producer_id, staged);
        }
        Ok(state)
    }
}

stored_variants! {
    TransactionStep = Step {
        Init { timeout_ms, nonce, resume }
        Add { producer, participants, metadata_version }
        Decide { [outcome = commit] producer, number }
        Abort { number, cause }
        Finish { number }
        Remove { idle_since_ms }
    }
    Self::Apply(end) => Step::Apply(end.stored()), Step::Apply(end) => Self::Apply(Stored::restored(end, "apply")?);
}

stored_structs! {
    TransactionCommand = Transaction { time_ms, spare_producer_id, step }
    ProducerIdAndEpoch = Producer { id, epoch }
    End = Apply { [outcome = commit] producer_id, number }
    ActiveTransaction = Active { [outcome = commit] producer_id, began_ms, participants, metadata_version }
    Decision = Decision { [outcome = commit] producer, next, cause }
    Committer = Committer { member_id, epoch }
}

stored_entries! {
    transactional_id: TransactionalId => TransactionalProducer = TransactionalProducer {
        producer, resumable, timeout_ms, nonce, created, number, active, last, updated_ms
    }
}

stored_field!(EndCause = u32: |cause| *cause as u32, |number| Self::ALL.into_iter().find(|it| *it as u32 == number));
stored_field!(TransactionStep = Option<Step>: |step| Some(step.stored()),
    |stored| stored.and_then(|stored| Self::restored(stored, "step").ok()));
stored_field!(ProducerIdAndEpoch = Option<messages::Producer>: |producer| Some(producer.stored()),
    |stored| stored.and_then(|stored| Self::restored(stored, "producer").ok()));
stored_field!(Begin = Bytes: |begin| LedgerEntry::Begin(begin.clone()).encode(),
|bytes| match LedgerEntry::decode(&bytes) {
    Ok(LedgerEntry::Begin(begin)) => Some(begin),
    _ => None,
});

/// Two messages have the same `oneof`, for which two types are generated.
macro_rules! stored_consumer {
    ($by:ident) => {
        stored_field!(StagedBy = Option<$by>: |by| match by {
            Self::Outsider => None,
            Self::Member(committer) => Some($by::Member(committer.stored())),
            Self::Generation(number) => Some($by::Generation(*number)),
            Self::Unchecked => Some($by::Unchecked(true)),
            Self::CurrentMember(member_id) => Some($by::CurrentMember(member_id.stored())),
        }, |stored| match stored {
            None => Some(Self::Outsider),
            Some($by::Member(committer)) => Committer::restored(committer, "member").ok().map(Self::Member),
            Some($by::Generation(number)) => Some(Self::Generation(number)),
            Some($by::Unchecked(_)) => Some(Self::Unchecked),
            Some($by::CurrentMember(id)) => Stored::restored(id, "current_member").ok().map(Self::CurrentMember),
        });
    };
}
stored_consumer!(StageBy);
stored_consumer!(CommitBy);
