//! Finds records that are lost, corrupt, stored twice, or were never sent.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Outcome, Value};
use crate::logs::{Log, Logs};

pub(crate) fn check(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    for (partition, log) in logs {
        check_places(partition, log, anomalies);
        for value in &log.read {
            match log.sent.get(value).map(|place| history.operations[*place].outcome) {
                None => anomalies.add(Rule::Phantom, || format!("{partition}: {value} was never sent")),
                Some(Outcome::Fail) => {
                    anomalies.add(Rule::AbortedRead, || format!("{partition}: {value} was read, but its send failed"));
                }
                Some(Outcome::Ok | Outcome::Unknown) => {}
            }
        }
        check_acked(history, partition, log, anomalies);
    }
    check_brokers(history, logs, anomalies);
}

/// Finds offsets that hold two different records, and records that are stored at two offsets.
fn check_places(partition: &str, log: &Log, anomalies: &mut Anomalies) {
    for pair in log.places.windows(2) {
        let [(offset, one), (other_offset, other)] = [pair[0], pair[1]];
        if offset == other_offset {
            anomalies
                .add(Rule::InconsistentOffset, || format!("{partition}: offset {offset} holds {one}, and {other}"));
        }
    }
    let mut seen = HashSet::with_capacity(log.places.len());
    for (offset, value) in &log.places {
        if !seen.insert(value) {
            anomalies.add(Rule::Duplicate, || format!("{partition}: {value} is at {offset} and at an earlier offset"));
        }
    }
}

/// Finds acknowledged records that no consumer has read, though consumers have read later ones or reached the end.
fn check_acked(history: &History, partition: &str, log: &Log, anomalies: &mut Anomalies) {
    // The furthest position that any consumer has reached.
    let read_up_to = log.read.iter().filter_map(|value| log.first_rank(*value)).max();
    for (value, offset) in &log.acked {
        if log.may_be_deleted(*offset) || log.read.contains(value) {
            continue;
        }
        let is_passed = log.last_rank(*value).is_some_and(|rank| read_up_to.is_some_and(|up_to| rank <= up_to));
        if is_passed {
            anomalies.add(Rule::LostWrite, || {
                format!("{partition}: {value} was acknowledged, but consumers read past it without seeing it")
            });
        } else if let Some((until, line)) = log.drained
            && log.sent.get(value).is_some_and(|place| history.operations[*place].ended < line)
        {
            let message = || {
                format!("{partition}: {value} was acknowledged, but never read; the partition was read up to {until}")
            };
            anomalies.add(Rule::Unseen, message);
        }
    }
}

/// Finds brokers that still lack another broker's records after all faults have healed.
fn check_brokers(history: &History, logs: &Logs<'_>, anomalies: &mut Anomalies) {
    let drains = history.operations.iter().filter_map(|operation| match &operation.action {
        Action::Drained { partitions } => Some((operation.process, operation.broker?, partitions)),
        _ => None,
    });
    let drains: BTreeMap<u64, _> =
        drains.map(|(process, broker, partitions)| (process, (broker, partitions))).collect();
    let mut read: HashMap<(u64, &str), HashSet<Value>> = HashMap::new();
    for operation in history.operations.iter().filter(|operation| drains.contains_key(&operation.process)) {
        if let Action::Poll { records } = &operation.action {
            for (partition, records) in records {
                let values = records.iter().map(|(value, _)| *value);
                read.entry((operation.process, partition)).or_default().extend(values);
            }
        }
    }
    for (process, (broker, partitions)) in drains {
        for partition in partitions.keys() {
            let Some(log) = logs.get(partition.as_str()) else { continue };
            let read = read.remove(&(process, partition)).unwrap_or_default();
            // Skip records that no broker returned: `check_acked` reports those.
            for (value, offset) in &log.acked {
                if log.may_be_deleted(*offset) || !log.read.contains(value) || read.contains(value) {
                    continue;
                }
                anomalies.add(Rule::LostOnBroker, || format!("{partition}: broker {broker} does not have {value}"));
            }
        }
    }
}
