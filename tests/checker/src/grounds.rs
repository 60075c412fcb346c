//! Decides whether a history has enough activity for a verdict. Finding no anomaly in an idle cluster proves nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Action, FaultState, History, Outcome, ROLLING_RESTART};
use crate::logs::Logs;

/// The minimum number of records that have to be acknowledged and read in each partition.
const RECORDS_MIN: usize = 10;

/// The percentage of operations that must succeed while no fault is active.
const CALM_SUCCESS_MIN: usize = 95;

/// How long operations may still fail after a fault has healed, in nanoseconds.
const SETTLING: u64 = 5_000_000_000;

/// The faults that clients are meant to pass without a failed operation. The last one heals only after the group has
/// committed at another coordinator.
const HANDOVERS: [&str; 5] = [ROLLING_RESTART, "transfer", "exchange", "reassign", "kill-coordinator"];

/// Lists the reasons why a history is inconclusive. `has_failover` is true if the members of a queue saw a leader
/// change after a fault, or if a transaction ran during one.
pub(crate) fn doubts(history: &History, logs: &Logs<'_>, has_failover: bool) -> Vec<String> {
    let mut doubts = Vec::new();
    if logs.is_empty() && !history.operations.iter().any(|it| matches!(it.action, Action::Transaction(_))) {
        doubts.push("no records were sent or read".to_owned());
    }
    for (partition, log) in logs {
        if log.acked.len() < RECORDS_MIN || log.read.len() < RECORDS_MIN {
            let (acked, read) = (log.acked.len(), log.read.len());
            doubts.push(format!(
                "{partition}: {acked} records were acknowledged and {read} read, fewer than {RECORDS_MIN}"
            ));
        }
        let end = log.acked.values().flatten().max().map_or(0, |last| last + 1);
        let until = log.drained.map_or(0, |(until, _)| until);
        if until < end {
            doubts.push(format!("{partition}: the final read stopped at {until}, before its end at {end}"));
        }
    }
    doubts.extend(faults(history, has_failover));
    doubts.extend(calm(history));
    doubts
}

/// Lists reasons to doubt the run: one for each kind of fault that never had an observed effect, and one if there were
/// faults but no client noticed any.
fn faults(history: &History, has_failover: bool) -> Vec<String> {
    let mut acted: BTreeMap<&str, bool> = BTreeMap::new();
    for operation in &history.operations {
        if let Action::Fault { name, state } = &operation.action {
            *acted.entry(name).or_default() |= *state == FaultState::Acted;
        }
    }
    let idle =
        acted.iter().filter(|(_, acted)| !**acted).map(|(name, _)| format!("the fault {name} had no observed effect"));
    let mut doubts: Vec<String> = idle.collect();
    // An operation with an unknown outcome shows that a client noticed a fault. Queue operations do not count: a member
    // that crashes leaves unknown outcomes even without a fault.
    let mut of_log = history.operations.iter().filter(|operation| !matches!(operation.action, Action::Queue(_)));
    let is_felt = has_failover || of_log.any(|operation| operation.outcome == Outcome::Unknown);
    let are_handovers_under_load = acted.keys().all(|name| HANDOVERS.contains(name) && is_under_load(history, name));
    if !is_felt && !are_handovers_under_load {
        doubts.push("there were faults, but no client noticed them".to_owned());
    }
    doubts
}

/// Returns whether an acknowledged send began during a fault with this name.
fn is_under_load(history: &History, fault: &str) -> bool {
    let mut is_active = false;
    for operation in &history.operations {
        match &operation.action {
            Action::Fault { name, state } if name == fault => is_active = *state != FaultState::Healed,
            Action::Send { .. } if is_active && operation.outcome == Outcome::Ok => return true,
            _ => {}
        }
    }
    false
}

/// Checks that operations succeed while there is no fault.
fn calm(history: &History) -> Option<String> {
    let (mut broken, mut calm_since) = (BTreeSet::new(), 0);
    let (mut done, mut succeeded) = (0_usize, 0_usize);
    let faults = history
        .operations
        .iter()
        .filter(|operation| matches!(operation.action, Action::Fault { state: FaultState::Begun, .. }));
    let faults: Vec<usize> = faults.map(|operation| operation.begun).collect();
    for operation in &history.operations {
        match &operation.action {
            Action::Fault { name, state: FaultState::Healed } => {
                broken.remove(name.as_str());
                calm_since = operation.begun_at + SETTLING;
            }
            Action::Fault { name, .. } => _ = broken.insert(name.as_str()),
            Action::Assign { .. } | Action::Own { .. } | Action::Drained { .. } | Action::Crash => {}
            Action::Queue(_) | Action::Transaction(_) => {}
            _ => {
                let next_fault = faults.partition_point(|begun| *begun < operation.begun);
                let is_disturbed = faults.get(next_fault).is_some_and(|begun| *begun < operation.ended);
                if broken.is_empty() && operation.begun_at >= calm_since && !is_disturbed {
                    done += 1;
                    succeeded += usize::from(operation.outcome == Outcome::Ok);
                }
            }
        }
    }
    let is_enough = succeeded * 100 >= done * CALM_SUCCESS_MIN;
    (!is_enough).then(|| format!("only {succeeded} of {done} operations succeeded while there was no fault"))
}
