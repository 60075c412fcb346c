//! Producers of both versions. Each is also a member of the group, and copies the partitions that it owns.

use std::collections::BTreeMap;

use tidelog_proto::group::TransactionalId;

use super::{Message, OFFSETS, World, Write, member_id};
use crate::coordinator::{Committer, GroupEpoch};
use crate::transactions::tests::{add, group_id, init, partition};
use crate::transactions::{Outcome, ProducerIdAndEpoch, TransactionError, TransactionNumber, TransactionStep};

pub(super) struct Client {
    pub(super) id: TransactionalId,
    is_v1: bool,
    is_fenced: bool,
    producer: Option<ProducerIdAndEpoch>,
    /// The request that it repeats until it has the answer.
    request: Option<TransactionStep>,
    work: Option<usize>,
    /// The next offset of each input partition, for each time that the client has owned it.
    positions: BTreeMap<(usize, GroupEpoch), u64>,
}

/// A transaction as its client sees it.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) id: TransactionalId,
    pub(super) is_v1: bool,
    pub(super) producer: ProducerIdAndEpoch,
    pub(super) by: Committer,
    /// The offsets that it copies, with the keys of `Client::positions`.
    pub(super) inputs: Vec<((usize, GroupEpoch), u64)>,
    /// The participants that have not acknowledged their write.
    pub(super) pending: Vec<usize>,
    pub(super) has_failed: bool,
    pub(super) wanted: Option<Outcome>,
    /// Only for the checks: a client never sees the number.
    pub(super) number: Option<TransactionNumber>,
}

impl Client {
    pub(super) fn new(id: TransactionalId, is_v1: bool, nonce: u64) -> Self {
        let request = Some(init(if is_v1 { 0 } else { nonce }, None));
        Self { id, is_v1, is_fenced: false, producer: None, request, work: None, positions: BTreeMap::new() }
    }
}

impl World {
    pub(super) fn run_client(&mut self) {
        let slot = self.rng.index(self.running.len());
        let number = self.running[slot];
        if self.clients[number].is_fenced {
            return self.start_client(slot);
        }
        if self.clients[number].request.is_none() {
            let work = self.clients[number].work.unwrap_or_else(|| self.read_input(number));
            (self.clients[number].work, self.clients[number].request) = (Some(work), self.write_or_end(work));
        }
        let Client { id, request: Some(request), is_v1, .. } = &mut self.clients[number] else { return };
        if let (TransactionStep::Decide { number, .. }, true) = (&mut *request, *is_v1) {
            // The listener adds the number. It tells a request that was delayed before that by its connection.
            *number = Some(self.coordinator.state.transactions().get(id).map_or_default(|it| it.number));
        }
        self.network.push(Message::Step(Some(number), id.clone(), request.clone()));
    }

    fn read_input(&mut self, number: usize) -> usize {
        let (client, state) = (&mut self.clients[number], &self.coordinator.state);
        let (group, withheld) = (state.group(&group_id()).unwrap(), state.withheld(&group_id()));
        let (by, mut inputs) = (Committer { member_id: member_id(number), epoch: group.epoch() }, Vec::new());
        for input in (0..self.copied.len()).filter(|input| !withheld.contains(&partition(*input))) {
            if let Some(owner) = group.owner(partition(input)).filter(|owner| owner.member_id == by.member_id) {
                let key = (input, owner.since);
                inputs.push((key, *client.positions.entry(key).or_insert(self.coordinator.offset(input))));
            }
        }
        let mut pending = [&[0][..], &[1], &[0, 1]][self.rng.index(3)].to_vec();
        pending.extend((!inputs.is_empty()).then_some(OFFSETS));
        let (id, is_v1, producer) = (client.id.clone(), client.is_v1, client.producer.unwrap());
        self.works.push(Work {
            id,
            is_v1,
            producer,
            by,
            inputs,
            pending,
            has_failed: false,
            wanted: None,
            number: None,
        });
        self.note("withheld partition", !withheld.is_empty());
        self.works.len() - 1
    }

    /// Sends the writes that are not acknowledged, or returns the request that ends the transaction.
    fn write_or_end(&mut self, number: usize) -> Option<TransactionStep> {
        let work = &mut self.works[number];
        let (producer, aborts) = (work.producer, work.has_failed || self.rng.percent(8));
        if aborts || work.pending.is_empty() {
            let outcome = *work.wanted.insert(Outcome::of(!aborts));
            // With a write in flight, version 1 needs a new epoch (KIP-360), or it could join the next transaction.
            let resumes = work.is_v1 && !work.pending.is_empty();
            let decide = TransactionStep::Decide { producer, outcome, number: None };
            return Some(if resumes { init(0, Some(producer)) } else { decide });
        }
        for to in work.pending.clone() {
            let (write, Work { id, is_v1, .. }) = (Write { work: number, to }, &self.works[number]);
            let added = self.verify(write);
            self.network.push(match added {
                Err(TransactionError::NotOpen) if *is_v1 => Message::Step(None, id.clone(), add(producer, to..to + 1)),
                Err(_) if *is_v1 => Message::Written(write, false),
                _ if to != OFFSETS && self.ledger(to).is_open(id, producer) => Message::Batch(write),
                _ => Message::Join(write),
            });
            self.works[number].number = self.works[number].number.or(added.ok());
        }
        None
    }

    pub(super) fn answered(
        &mut self,
        number: usize,
        step: &TransactionStep,
        answer: Result<ProducerIdAndEpoch, TransactionError>,
    ) {
        let is_committed = self.clients[number].work.is_some_and(|work| self.outcome(work) == Some(Outcome::Commit));
        let client = &mut self.clients[number];
        match answer {
            _ if client.request.as_ref() != Some(step) => {}
            Ok(producer) => {
                assert_eq!(*self.owners.entry(producer).or_insert(number), number, "T2: two have {producer:?}");
                (client.producer, client.request) = (Some(producer), None);
                let Some(work) = client.work.take().map(|work| &self.works[work]) else { return };
                assert_eq!(work.wanted, Some(Outcome::of(is_committed)), "T2: a wrong answer for {work:?}");
                client.positions.extend(work.inputs.iter().map(|(key, at)| (*key, at + u64::from(is_committed))));
            }
            Err(TransactionError::Aborted(_)) => {
                assert!(!is_committed, "T2: a commit is reported as aborted");
                (self.works[client.work.unwrap()].has_failed, client.request) = (true, None);
                self.note("commit after an abort", true);
            }
            // These leave the outcome unknown.
            Err(TransactionError::Fenced | TransactionError::UnknownId) => client.is_fenced = true,
            Err(TransactionError::Limit { .. }) => {}
            // A delayed `Add` has opened the next transaction.
            Err(TransactionError::NotOpen) if client.is_v1 => {}
            Err(error) => panic!("T2: {step:?} fails: {error}"),
        }
    }
}
