//! Flow control for a queue consumer: divides the unused prefetch slots among the brokers as credit. A broker's credit
//! is the number of records that it may push. The prefetch is never exceeded. Does no I/O.
//!
//! While no broker has a backlog, all leaders hold equal credit, so that they can push new records at once. When
//! brokers report a backlog, all free credit goes to them in drain requests. A drain request makes the broker push the
//! records that it has, and give back the rest of its credit.

use std::collections::BTreeMap;

use tidelog_proto::api::v1;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::ids::BrokerId;

/// The flow control credit of a queue consumer: how many records each broker may still push.
#[derive(Debug, Default)]
pub(super) struct Credits {
    streams: BTreeMap<BrokerId, Credit>,
    last_turn: u64,
}

#[derive(Debug, Default)]
struct Credit {
    delivered: u64,
    /// The unused credit: the number of records that may still arrive from this broker.
    unused: u64,
    /// Whether the broker has yet to answer a drain request, which asks it to use or give back its credit. The broker
    /// gets no new credit until then, because the amount that it will give back is unknown.
    is_draining: bool,
    has_backlog: bool,
    /// The value of `last_turn` when this broker last got credit for its backlog. The broker with the lowest value has
    /// waited longest, and is served next.
    turn: u64,
}

impl Credits {
    pub(super) fn open(&mut self, broker: BrokerId) {
        self.streams.insert(broker, Credit::default());
    }

    pub(super) fn close(&mut self, broker: BrokerId) {
        self.streams.remove(&broker);
    }

    pub(super) fn has_unused(&self, broker: BrokerId) -> bool {
        self.streams.get(&broker).is_some_and(|credit| credit.unused > 0)
    }

    pub(super) fn receive(&mut self, broker: BrokerId, message: &v1::ConsumeResponse) {
        let Some(credit) = self.streams.get_mut(&broker) else { return };
        credit.delivered += message.records.len() as u64;
        credit.unused = credit.unused.saturating_sub(message.records.len() as u64);
        if message.drained {
            credit.has_backlog &= credit.unused == 0;
            credit.unused = 0;
            credit.is_draining = false;
        }
        credit.has_backlog |= message.has_available;
    }

    /// Grants credit, so that at most `slots` records can arrive on all streams together.
    pub(super) fn grant(&mut self, slots: u64, leads: impl Fn(BrokerId) -> bool, mut send: impl FnMut(BrokerId, Step)) {
        let mut free = slots.saturating_sub(self.streams.values().map(|credit| credit.unused).sum());
        let leaders = self.streams.keys().filter(|broker| leads(**broker)).count() as u64;
        // Move credit to the brokers with a backlog only if several brokers compete for it; a sole leader already has
        // all of it. A broker that reports a backlog counts as competing even if the metadata shows it as a follower,
        // because it must have just become a leader.
        let is_contended = self.streams.iter().any(|(broker, it)| it.has_backlog && (leaders > 1 || !leads(*broker)));
        if is_contended {
            self.serve_backlogs(free, &mut send);
            return self.withdraw(send);
        }
        // Split the credit equally among the leaders. If `slots` is less than the number of leaders, the share is 0,
        // and no credit is granted until a broker reports a backlog.
        let share = slots / leaders.max(1);
        for (broker, credit) in self.streams.iter_mut().filter(|(_, credit)| !credit.is_draining) {
            let added = share.saturating_sub(credit.unused).min(free);
            if leads(*broker) && added > 0 {
                free -= added;
                credit.unused += added;
                send(*broker, Step::CreditRecords(credit.delivered + credit.unused));
            } else if !leads(*broker) && credit.unused > 0 {
                send(*broker, credit.drain(0));
            }
        }
    }

    /// Asks every broker with unused credit to give it back.
    pub(super) fn withdraw(&mut self, mut send: impl FnMut(BrokerId, Step)) {
        for (broker, credit) in self.streams.iter_mut().filter(|(_, it)| it.unused > 0 && !it.is_draining) {
            send(*broker, credit.drain(0));
        }
    }

    fn serve_backlogs(&mut self, mut free: u64, send: &mut impl FnMut(BrokerId, Step)) {
        let waits = |credit: &Credit| credit.has_backlog && !credit.is_draining;
        let share = free.div_ceil(self.streams.values().filter(|credit| waits(credit)).count().max(1) as u64);
        while free > 0 {
            let waiting = self.streams.iter_mut().filter(|(_, credit)| waits(credit));
            let Some((broker, credit)) = waiting.min_by_key(|(_, credit)| credit.turn) else { return };
            self.last_turn += 1;
            credit.turn = self.last_turn;
            send(*broker, credit.drain(share.min(free)));
            free -= share.min(free);
        }
    }
}

impl Credit {
    fn drain(&mut self, added: u64) -> Step {
        self.unused += added;
        self.is_draining = true;
        Step::DrainRecords(self.delivered + self.unused)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A broker, and the messages in flight to it and from it.
    #[derive(Default)]
    struct Broker {
        backlog: u64,
        granted: u64,
        delivered: u64,
        has_reported: bool,
        requests: VecDeque<Step>,
        responses: VecDeque<v1::ConsumeResponse>,
    }

    impl Broker {
        fn step(&mut self) {
            let request = self.requests.pop_front();
            if let Some(Step::CreditRecords(total) | Step::DrainRecords(total)) = request {
                (self.granted, self.has_reported) = (self.granted.max(total), false);
            }
            let count = self.backlog.min(self.granted - self.delivered);
            (self.backlog, self.delivered) = (self.backlog - count, self.delivered + count);
            let drained = matches!(request, Some(Step::DrainRecords(_)));
            self.granted = if drained { self.delivered } else { self.granted };
            let has_available = self.backlog > 0 && !self.has_reported;
            self.has_reported |= has_available;
            if count > 0 || drained || has_available {
                let records = (0..count).map(|_| v1::DeliveredRecord::default()).collect();
                self.responses.push_back(v1::ConsumeResponse { records, drained, has_available, ..Default::default() });
            }
        }
    }

    #[test]
    fn a_member_fills_its_prefetch_never_exceeds_it_and_falls_silent() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (prefetch, mut leaders, mut held) = (random.u64(1..12), 3, 0);
            let (mut credits, mut brokers) = (Credits::default(), <[Broker; 3]>::default());
            (0..3).for_each(|id| credits.open(BrokerId::new(id)));
            for step in 0..600 {
                let id = random.u32(0..3);
                let broker = &mut brokers[id as usize];
                // From step 300 on, only deliver the pending messages and add no new work, so that the exchange can
                // come to rest.
                match random.u32(0..if step < 300 { 24 } else { 16 }) {
                    0..8 => broker.step(),
                    8..16 => {
                        let message = broker.responses.pop_front().unwrap_or_default();
                        held += message.records.len() as u64;
                        credits.receive(BrokerId::new(id), &message);
                    }
                    16 => broker.backlog += random.u64(1..8),
                    17 => leaders = random.u32(0..=3),
                    _ => held -= random.u64(0..=held),
                }
                assert!(held <= prefetch, "seed {seed}");
                let send = |id: BrokerId, step| brokers[id.get() as usize].requests.push_back(step);
                credits.grant(prefetch - held, |id| id.get() < leaders, send);
            }
            assert!(held == prefetch || brokers.iter().all(|it| it.backlog == 0), "seed {seed}");
            assert!(brokers.iter().all(|it| it.requests.is_empty() && it.responses.is_empty()), "seed {seed}");
        }
    }

    #[test]
    fn brokers_with_a_backlog_take_turns_for_a_single_slot() {
        let (mut credits, mut served) = (Credits::default(), Vec::new());
        for id in (0..3).map(BrokerId::new) {
            credits.open(id);
            credits.receive(id, &v1::ConsumeResponse { has_available: true, ..Default::default() });
        }
        let one = v1::ConsumeResponse { records: vec![Default::default()], drained: true, ..Default::default() };
        for turn in 0..6 {
            credits.grant(1, |_| true, |id, _| served.push(id.get()));
            credits.receive(BrokerId::new(served[turn]), &one);
        }
        assert_eq!(served, [0, 1, 2, 0, 1, 2]);
    }
}
