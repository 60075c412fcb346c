//! Exports the delivery state for a backup, and imports it into a new queue.

use tidelog_proto::api::v1::{self, RecordAction};
use tidelog_proto::ids::Offset;
use tidelog_raft::queues::{RecordOrder, RecordPhase, UnsettledRecord};

use super::admission::Obstacle;
use super::{Changed, Decision, Dispatcher, Now};
use crate::queues::record::Terms;

impl Dispatcher {
    /// Lists the first `count` records from the offset `from` on that are unsettled and below `read_offset`, or settled
    /// and not below it. A dead record counts as unsettled while it is being copied, or blocks its key. So does
    /// one that waits for the outcome of a transaction.
    pub(crate) fn export(&self, from: Offset, read_offset: Offset, count: usize) -> Vec<v1::SavedRecord> {
        let mut offsets: Vec<Offset> = self.records.range(from..).map(|(offset, _)| *offset).take(count).collect();
        for parked in [&self.committed.delayed, &self.committed.blocked] {
            offsets.extend(parked.iter_from(from).map(|(offset, _)| offset).take(count));
        }
        offsets.retain(|offset| *offset < read_offset);
        offsets.sort_unstable();
        offsets.dedup();
        offsets.extend(self.committed.endings.iter_from(from.max(read_offset)).map(|(offset, _)| offset).take(count));
        let saved = |offset: Offset| {
            let state = self.records.get(&offset).map(|record| record.state);
            let blocked = self.committed.blocked.get(offset).map(RecordOrder::from_bits);
            let is_reset = state.map(|state| state.order).or(blocked).is_some_and(RecordOrder::is_reset);
            let state = state.unwrap_or_default();
            let due_ms = match state.phase {
                // Without a lock ID, the record waits for the time in its header.
                RecordPhase::Waiting { due_ms } if state.lock_id != 0 => Some(due_ms),
                _ => None,
            };
            let (is_settled, attempts) = (offset >= read_offset, state.attempts);
            v1::SavedRecord { offset: offset.get(), is_settled, attempts, due_ms, is_reset }
        };
        offsets.into_iter().take(count).map(saved).collect()
    }

    /// Gives a record its exported state, unless it already has one. Call this by ascending offset, which is the order
    /// of a key's records.
    pub(crate) fn import(
        &mut self,
        saved: &v1::SavedRecord,
        terms: Option<&Terms>,
        may_grow: bool,
        now: Now,
    ) -> Changed {
        let offset = Offset::new(saved.offset);
        if self.seek.is_some() {
            return Changed::Full;
        }
        if saved.is_settled {
            return self.change(offset, RecordAction::Settle, terms, may_grow);
        }
        let has_state = self.records.contains_key(&offset) || self.is_parked(offset);
        if has_state || offset >= self.committed.known_from || self.committed.ending(offset).is_some() {
            return Changed::No;
        }
        let Some(terms) = terms.filter(|_| offset >= self.log_start) else { return Changed::Missing };
        if !may_grow || !self.has_operator_room() {
            return Changed::Full;
        }
        let order = if saved.is_reset { terms.order.reset() } else { terms.order };
        let mut state = UnsettledRecord { order, attempts: saved.attempts, ..UnsettledRecord::default() };
        if saved.attempts > 0 || saved.due_ms.is_some() {
            // As after a reset, no member holds this lock ID. It keeps the record from being parked without its state.
            self.last_lock += 1;
            state.lock_id = self.last_lock;
        }
        let is_blocked = self.keys.is_busy(order);
        self.track(offset, state);
        if is_blocked {
            self.decide(offset, Decision::Block);
        } else if let Some(obstacle) = self.obstacle(offset, &state, terms, now)
            && !matches!(obstacle, Obstacle::Unconfirmed)
        {
            self.hold_back(offset, obstacle, now);
        } else {
            self.move_to(offset, saved.due_ms.map_or(RecordPhase::Available, |due_ms| RecordPhase::Waiting { due_ms }));
        }
        Changed::Yes
    }
}
