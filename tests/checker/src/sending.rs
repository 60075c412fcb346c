//! Finds records that are stored out of order, and sends that a rolling restart stalls.

use std::collections::{HashMap, HashSet};

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, FaultState, History, Moment, Outcome, ROLLING_RESTART};
use crate::logs::Logs;

/// How long a send may take during a rolling restart: enough for elections, but not for a request timeout.
const RESTART_SEND_NS_MAX: u64 = 12_000_000_000;

pub(crate) fn check(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    check_senders(history, logs, anomalies);
    check_time(history, anomalies);
    check_restarts(history, anomalies);
}

/// Checks that each process's records are stored in the order in which they were sent.
fn check_senders(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    let mut last: HashMap<(u64, &str), usize> = HashMap::new();
    for operation in history.operations.iter().filter(|operation| operation.outcome != Outcome::Fail) {
        let Action::Send { partition, records } = &operation.action else { continue };
        let Some(log) = logs.get(partition.as_str()) else { continue };
        let (process, mut is_first) = (operation.process, true);
        // Skip records whose position in the log no client has observed.
        for (value, rank) in records.iter().filter_map(|(value, _)| Some((value, log.first_rank(*value)?))) {
            if last.insert((process, partition), rank).is_some_and(|last| rank <= last) {
                let rule = if is_first { Rule::NonmonotonicSend } else { Rule::InnerNonmonotonicSend };
                anomalies.add(rule, || {
                    format!("{partition}: {value} of process {process} is stored before a record that it sent earlier")
                });
            }
            is_first = false;
        }
    }
}

/// Checks that a record gets a higher offset than all records that were acknowledged before it was sent.
fn check_time(history: &History, anomalies: &mut Anomalies) {
    let mut acked: HashMap<&str, u64> = HashMap::new();
    let mut offsets: HashMap<(&str, u64), usize> = HashMap::new();
    let mut at_least: HashMap<usize, u64> = HashMap::new();
    for moment in history.moments() {
        match moment {
            Moment::Begun(place, operation) => {
                if let Action::Send { partition, .. } = &operation.action
                    && let Some(acked) = acked.get(partition.as_str())
                {
                    at_least.insert(place, acked + 1);
                }
            }
            Moment::Ended(place, operation) => {
                let at_least = at_least.remove(&place).unwrap_or(0);
                let (Action::Send { partition, records }, Outcome::Ok) = (&operation.action, operation.outcome) else {
                    continue;
                };
                for (value, offset) in records.iter().filter_map(|(value, offset)| Some((value, (*offset)?))) {
                    if offset < at_least {
                        anomalies.add(Rule::OffsetRealtime, || {
                            format!("{partition}: {value} was stored at {offset}, but {at_least} was the next free offset before it was sent")
                        });
                    }
                    if offsets.insert((partition, offset), place).is_some() {
                        anomalies
                            .add(Rule::OffsetReuse, || format!("{partition}: offset {offset} was acknowledged twice"));
                    }
                    let known = acked.entry(partition).or_default();
                    *known = u64::max(*known, offset);
                }
            }
        }
    }
}

/// Checks the duration of the sends that overlap a rolling restart and no other fault.
fn check_restarts(history: &History, anomalies: &mut Anomalies) {
    for send in &history.operations {
        let Action::Send { partition, .. } = &send.action else { continue };
        let taken_ns = send.ended_at.saturating_sub(send.begun_at);
        if taken_ns <= RESTART_SEND_NS_MAX {
            continue;
        }
        let mut faults = HashSet::new();
        for operation in history.operations.iter().take_while(|operation| operation.begun < send.ended) {
            let Action::Fault { name, state } = &operation.action else { continue };
            if *state == FaultState::Healed && operation.begun < send.begun {
                faults.remove(name.as_str());
            } else {
                faults.insert(name.as_str());
            }
        }
        if faults == HashSet::from([ROLLING_RESTART]) {
            anomalies.add(Rule::RestartStall, || {
                format!("{partition}: a send of process {} took {} ms", send.process, taken_ns / 1_000_000)
            });
        }
    }
}
