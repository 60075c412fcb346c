//! Checks that transactions take effect as a whole or not at all, and that pipelines process each input exactly once.
//!
//! The final read decides the outcome of a transaction whose producer has not learned it. The rules assume that neither
//! retention nor compaction removes a committed record.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, FaultState, History, Operation};
use crate::transaction_events::{Entry, Final, Role, TransactionEvent};

/// The minimum number of commits of each role for a history to be conclusive.
const COMMITS_MIN: usize = 3;

/// The longest time between two commits of a role in a conclusive history, in nanoseconds.
const GAP_MAX: u64 = 180_000_000_000;

/// The records that one reader has received, by partition.
type Reading<'a> = BTreeMap<&'a str, Vec<Entry>>;

/// What a history shows about its transactions.
#[derive(Default)]
pub(crate) struct Observed<'a> {
    transactions: BTreeMap<u64, Transaction<'a>>,
    readers: BTreeMap<u64, Reading<'a>>,
    /// The latest last stable offset and high watermark of each partition.
    stable: BTreeMap<&'a str, (u64, u64)>,
    last: Option<(Reading<'a>, &'a Final)>,
    /// The times of the acknowledged commits.
    commits: BTreeMap<Role, Vec<u64>>,
    /// Whether a transaction took a step during a fault.
    pub(crate) has_met_fault: bool,
}

struct Transaction<'a> {
    role: Role,
    records: usize,
    inputs: &'a [(String, u64)],
    state: State,
}

/// What the producer knows of a transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Fenced,
    Unknown,
    Committed,
    Aborted,
}

/// Returns `None` if the history has no transaction events.
pub(crate) fn check<'a>(history: &'a History, anomalies: &mut Anomalies) -> Option<Observed<'a>> {
    let (mut observed, mut faults) = (None::<Observed<'_>>, 0_usize);
    for operation in &history.operations {
        match &operation.action {
            Action::Transaction(event) => observed.get_or_insert_default().add(operation, event, faults > 0, anomalies),
            Action::Fault { state: FaultState::Begun, .. } => faults += 1,
            Action::Fault { state: FaultState::Healed, .. } => faults = faults.saturating_sub(1),
            _ => {}
        }
    }
    let observed = observed?;
    observed.check_readers(anomalies);
    if let Some((log, last)) = &observed.last {
        observed.check_atomicity(log, anomalies);
        observed.check_pipelines(log, last, anomalies);
        let held = observed.stable.iter().filter(|(_, (stable, end))| stable < end);
        let held = held.map(|(partition, (stable, end))| format!("{partition} stays stable at {stable}, below {end}"));
        held.chain(last.open.clone()).for_each(|stuck| anomalies.add(Rule::StuckTransaction, || stuck));
    }
    Some(observed)
}

impl<'a> Observed<'a> {
    pub(crate) fn counts(&self) -> [(&'static str, usize); 6] {
        let count = |state| self.transactions.values().filter(|it| it.state == state).count();
        let commits = |role| self.commits.get(&role).map_or(0, Vec::len);
        [
            ("transfers", commits(Role::Transfer)),
            ("copies", commits(Role::Copy)),
            ("forwards", commits(Role::Forward)),
            ("aborted", count(State::Aborted) + count(State::Open) + count(State::Fenced)),
            ("unknown", count(State::Unknown)),
            ("read", self.last.iter().flat_map(|(log, _)| log.values()).map(Vec::len).sum()),
        ]
    }

    /// Lists the reasons why the history is inconclusive.
    pub(crate) fn doubts(&self) -> Vec<String> {
        let mut doubts = Vec::new();
        let end = self.commits.values().flatten().max();
        for role in [Role::Transfer, Role::Copy, Role::Forward] {
            let times = self.commits.get(&role).map_or(&[][..], Vec::as_slice);
            let gaps = [&0].into_iter().chain(times).zip(times.iter().chain(end)).map(|(a, b)| b.saturating_sub(*a));
            if times.len() < COMMITS_MIN {
                doubts.push(format!("{role:?}: {} commits, fewer than {COMMITS_MIN}", times.len()));
            } else if let Some(gap) = gaps.max().filter(|gap| *gap > GAP_MAX) {
                doubts.push(format!("{role:?}: no commit for {} s", gap / 1_000_000_000));
            }
        }
        if self.last.is_none() {
            doubts.push("the final state of the transactions was not recorded".to_owned());
        }
        doubts
    }

    /// Adds an event, and checks the rules that depend on the order of events.
    fn add(&mut self, operation: &Operation, event: &'a TransactionEvent, in_fault: bool, anomalies: &mut Anomalies) {
        let process = operation.process;
        let next = match event {
            TransactionEvent::Begin { role, records, inputs } => {
                let begun = Transaction { role: *role, records: *records, inputs, state: State::Open };
                self.transactions.insert(process, begun);
                State::Open
            }
            TransactionEvent::Fenced => State::Fenced,
            TransactionEvent::Committing => State::Unknown,
            TransactionEvent::Committed => State::Committed,
            TransactionEvent::Aborted => State::Aborted,
            TransactionEvent::Read { partition, records } => {
                for entry in records.iter().filter(|entry| self.of(entry).is_some_and(|it| it.state == State::Open)) {
                    anomalies.add(Rule::OpenRead, || format!("process {process} read {entry:?} of {partition}"));
                }
                return self.readers.entry(process).or_default().entry(partition).or_default().extend(records);
            }
            TransactionEvent::Stable { partition, stable, end } => {
                if let Some((before, _)) = self.stable.insert(partition, (*stable, *end)).filter(|it| it.0 > *stable) {
                    anomalies.add(Rule::StableDecrease, || format!("{partition}: from {before} to {stable}"));
                }
                if stable > end {
                    anomalies.add(Rule::StableBeyondEnd, || format!("{partition}: {stable} is beyond {end}"));
                }
                return;
            }
            TransactionEvent::Final(last) => {
                self.last = Some((self.readers.get(&process).cloned().unwrap_or_default(), last));
                return;
            }
        };
        let Some(transaction) = self.transactions.get_mut(&process) else { return };
        self.has_met_fault |= in_fault;
        if next == State::Committed {
            self.commits.entry(transaction.role).or_default().push(operation.begun_at);
        }
        match (transaction.state, next) {
            (State::Fenced, State::Committed) => anomalies.add(Rule::FencedCommit, || format!("transaction {process}")),
            (State::Fenced, _) => {}
            _ => transaction.state = next,
        }
    }

    /// Returns the transaction that has sent a record.
    fn of(&self, entry: &Entry) -> Option<&Transaction<'a>> {
        self.transactions.get(&entry.transaction).filter(|it| entry.place < it.records)
    }

    /// Checks that each reader has received the start of the final read, and nothing that is aborted.
    fn check_readers(&self, anomalies: &mut Anomalies) {
        for (process, (partition, read)) in self.readers.iter().flat_map(|(id, it)| it.iter().map(move |it| (id, it))) {
            let message = |entry: &Entry| format!("process {process} read {entry:?} of {partition}");
            for entry in read {
                match self.of(entry).map(|it| it.state) {
                    None => anomalies.add(Rule::Phantom, || message(entry)),
                    Some(State::Aborted | State::Fenced) => anomalies.add(Rule::AbortedRead, || message(entry)),
                    Some(_) => {}
                }
            }
            let Some((log, _)) = &self.last else { continue };
            let mut stored = log.get(partition).into_iter().flatten();
            if let Some((entry, stored)) = read.iter().map(|it| (it, stored.next())).find(|it| Some(it.0) != it.1) {
                anomalies.add(Rule::DivergentRead, || format!("{}, the final read {stored:?}", message(entry)));
            }
        }
    }

    fn check_atomicity(&self, log: &Reading<'_>, anomalies: &mut Anomalies) {
        let (mut stored, mut sum) = (BTreeSet::new(), 0);
        for entry in log.values().flatten() {
            if !stored.insert((entry.transaction, entry.place)) {
                anomalies.add(Rule::Duplicate, || format!("{entry:?} is stored twice"));
            }
            if self.of(entry).is_some_and(|it| it.role == Role::Transfer) {
                sum += i128::from(entry.amount);
            }
        }
        if sum != 0 {
            anomalies.add(Rule::WrongSum, || format!("the sum of all accounts has changed by {sum}"));
        }
        for (id, Transaction { records, state, .. }) in &self.transactions {
            let count = stored.range((*id, 0)..(*id, *records)).count();
            if count < *records && (count > 0 || *state == State::Committed) {
                let rule = if count == 0 { Rule::LostTransaction } else { Rule::TornTransaction };
                anomalies.add(rule, || format!("{count} of the {records} records of transaction {id} are committed"));
            }
        }
    }

    /// Checks that each committed record of a transfer has one copy and one forward, with their offset and accept.
    fn check_pipelines(&self, log: &Reading<'a>, last: &Final, anomalies: &mut Anomalies) {
        let mut outputs: BTreeMap<(Role, &str, u64), Vec<u64>> = BTreeMap::new();
        // An input is a committed read, even if its own transaction aborts.
        for Transaction { role, inputs, .. } in self.transactions.values() {
            outputs.extend(inputs.iter().map(|(partition, offset)| ((*role, partition.as_str(), *offset), Vec::new())));
        }
        let mut inputs = Vec::new();
        for (partition, entry) in log.iter().flat_map(|(name, read)| read.iter().map(move |entry| (*name, entry))) {
            let Some(transaction) = self.of(entry) else { continue };
            match transaction.inputs.get(entry.place) {
                Some((from, offset)) => {
                    outputs.entry((transaction.role, from, *offset)).or_default().push(entry.transaction);
                }
                None => inputs.push((partition, entry.offset)),
            }
        }
        for (partition, offset) in inputs {
            let is_passed = last.offsets.get(partition).is_some_and(|next| offset < *next);
            let is_accepted = last.accepted.get(partition).is_some_and(|accepted| accepted.contains(&offset));
            for (role, is_consumed) in [(Role::Copy, is_passed), (Role::Forward, is_accepted)] {
                let writers = outputs.remove(&(role, partition, offset)).unwrap_or_default();
                let rule = match (writers.len(), is_consumed) {
                    (1, true) => continue,
                    (0, true) => Rule::LostOutput,
                    (0, false) => Rule::Unfinished,
                    (1, false) => Rule::UnconsumedInput,
                    _ => Rule::DuplicateOutput,
                };
                anomalies.add(rule, || format!("{role:?} of offset {offset} of {partition}: transactions {writers:?}"));
            }
        }
        for (role, partition, offset) in outputs.into_keys() {
            anomalies.add(Rule::AbortedRead, || format!("{role:?} received offset {offset} of {partition}"));
        }
    }
}
