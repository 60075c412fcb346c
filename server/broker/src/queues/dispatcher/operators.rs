//! Decides whether an operator's action applies to a record.

use tidelog_proto::api::v1::RecordAction;
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{Ending, RecordOrder, RecordPhase};

use super::records::RecordTable;
use super::retention::Retention;
use crate::queues::record::Terms;

/// The result of an action on a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Changed {
    /// The change will be durable once the current [`super::Dispatcher::ticket`] is committed.
    Yes,
    No,
    /// The record has a pending decision, waits for the end of a transaction, or its dead letter is being written.
    /// Repeat the action afterwards.
    Later,
    /// The log no longer has the record.
    Missing,
    /// The queue is at its size limit, and cannot keep state for another record.
    Full,
}

/// Checks a reset, or a redrive if `only_dead`. Returns the record's key and priority after the reset, or else the
/// answer to the operator. `terms` is `None` if the log no longer has the record.
pub(super) fn check_reset(
    records: &RecordTable,
    retention: &Retention,
    offset: Offset,
    only_dead: bool,
    terms: Option<&Terms>,
) -> Result<RecordOrder, Changed> {
    let committed = records.committed();
    let phase = records.get(offset).map(|record| record.state.phase);
    let applies = match (phase, committed.ending(offset)) {
        (Some(RecordPhase::Locked { .. } | RecordPhase::InTransaction { .. }), _) => false,
        (Some(RecordPhase::Blocking), _) | (None, Some(Ending::Dead { .. })) => true,
        (Some(_), _) | (None, Some(_)) => !only_dead,
        (None, None) if records.is_parked(offset) => !only_dead && committed.delayed.get(offset).is_some(),
        (None, None) if offset >= records.position() => false,
        // The record may have been dead if its outcome is forgotten.
        (None, None) if only_dead => offset < committed.known_from || retention.has_deleted(offset),
        (None, None) => terms.is_none_or(|terms| !terms.is_excluded),
    };

    match terms {
        _ if !applies => Err(Changed::No),
        Some(terms) if !retention.demands(offset) && !retention.has_deleted(offset) => Ok(terms.order.reset()),
        _ => Err(Changed::Missing),
    }
}

/// Checks an action that ends a record which is not tracked. Returns the answer to the operator if it does not apply.
pub(super) fn check_untracked(
    records: &RecordTable,
    offset: Offset,
    action: RecordAction,
    terms: Option<&Terms>,
    has_room: bool,
) -> Result<(), Changed> {
    let is_new = offset >= records.position() && records.committed().ending(offset).is_none();
    let is_unsettled = records.is_parked(offset) || (is_new && terms.is_some_and(|terms| !terms.is_excluded));
    if !is_unsettled {
        return Err(Changed::No);
    }

    // Settling or cancelling a parked record frees state, so a full queue allows that.
    if !has_room && (is_new || action == RecordAction::DeadLetter) {
        return Err(Changed::Full);
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::queues::dispatcher::tests::leader::{at, table};

    #[test]
    fn a_reset_needs_a_record_that_retention_will_keep() {
        let records = table(&[1, 1]);
        let mut retention = Retention::default();
        retention.set_evict_below(at(1));
        let check =
            |offset, only_dead| check_reset(&records, &retention, at(offset), only_dead, Some(&Terms::default()));

        assert_eq!(check(0, false), Err(Changed::Missing));
        assert_eq!(check(1, false), Ok(RecordOrder::default().reset()));
        assert_eq!(check(1, true), Err(Changed::No));
        assert_eq!(check(2, false), Err(Changed::No));
    }
}
