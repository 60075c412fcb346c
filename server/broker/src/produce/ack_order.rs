//! Keeps acknowledgements in the same order as their batches.

use std::collections::VecDeque;

/// A reorder buffer: each operation takes a ticket, results arrive in any order, and they are returned in ticket order.
/// No I/O, no clock.
#[derive(Debug)]
pub(super) struct AckOrder<T> {
    /// The ticket number that belongs to `slots[0]`.
    first: u64,
    /// One slot per outstanding ticket; `None` until its result is known.
    slots: VecDeque<Option<T>>,
}

/// The sequence number of an operation, which determines when its result is returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ticket(u64);

impl<T> Default for AckOrder<T> {
    fn default() -> Self {
        Self { first: 0, slots: VecDeque::new() }
    }
}

impl<T> AckOrder<T> {
    /// Issues the next ticket.
    pub(super) fn push(&mut self) -> Ticket {
        self.slots.push_back(None);
        Ticket(self.first + self.slots.len() as u64 - 1)
    }

    /// Sets the result of a ticket. Only the first result counts.
    pub(super) fn settle(&mut self, ticket: Ticket, answer: T) {
        let index = ticket.0.checked_sub(self.first).and_then(|index| usize::try_from(index).ok());
        if let Some(slot) = index.and_then(|index| self.slots.get_mut(index)) {
            slot.get_or_insert(answer);
        }
    }

    /// Returns the next result, once it and all results before it are known.
    pub(super) fn pop(&mut self) -> Option<T> {
        let answer = self.slots.front_mut()?.take()?;
        self.slots.pop_front();
        self.first += 1;
        Some(answer)
    }

    /// Returns whether every result has been taken.
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_are_returned_once_and_in_order(count in 0..40_usize, seed: u64) {
            let mut order = AckOrder::default();
            let mut unsettled: Vec<(usize, Ticket)> = (0..count).map(|index| (index, order.push())).collect();
            let (mut seed, mut left) = (seed, Vec::new());
            while !unsettled.is_empty() {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let chosen = usize::try_from(seed >> 33).unwrap() % unsettled.len();
                let (index, ticket) = unsettled.swap_remove(chosen);
                order.settle(ticket, index);
                order.settle(ticket, usize::MAX);
                left.extend(std::iter::from_fn(|| order.pop()));
                // All results before the first unfinished operation must have been returned, and no others.
                let first_unknown = unsettled.iter().map(|(index, _)| *index).min().unwrap_or(count);
                prop_assert_eq!(left.len(), first_unknown);
            }
            prop_assert!(order.is_empty());
            prop_assert_eq!(left, (0..count).collect::<Vec<_>>());
        }
    }

    #[test]
    fn late_result_of_a_taken_ticket_is_ignored() {
        let mut order = AckOrder::default();
        let ticket = order.push();
        order.settle(ticket, 1);
        assert_eq!(order.pop(), Some(1));
        order.push();
        order.settle(ticket, 2);
        assert_eq!(order.pop(), None);
    }
}
