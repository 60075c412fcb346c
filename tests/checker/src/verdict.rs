//! Combines all checks into a verdict.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Value, json};

use crate::anomalies::{Anomalies, Rule};
use crate::history::{Action, History, Outcome};
use crate::queues::failovers::Failovers;
use crate::{contents, ends, grounds, groups, logs, queues, reading, sending, transactions};

/// The result of all checks.
#[derive(Debug)]
pub struct Verdict {
    pub(crate) anomalies: Anomalies,
    /// The reasons why the history is inconclusive; empty if it is conclusive.
    pub(crate) doubts: Vec<String>,
    counts: BTreeMap<&'static str, usize>,
    failovers: Failovers,
}

/// The result in one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// All guarantees hold.
    Valid,
    /// A guarantee was violated.
    Invalid,
    /// There is no violation, but the history has too little activity for a verdict.
    Unknown,
}

impl Verdict {
    pub(crate) fn of(history: &History) -> Self {
        let (logs, mut anomalies) = (logs::gather(history), Anomalies::default());
        contents::check(history, &logs, &mut anomalies);
        reading::check(history, &logs, &mut anomalies);
        sending::check(history, &logs, &mut anomalies);
        ends::check(history, &mut anomalies);
        groups::check(history, &logs, &mut anomalies);
        let queues = queues::check(history, &logs, &mut anomalies);
        let mut counts = BTreeMap::from([
            ("operations", history.operations.len()),
            ("unknown", history.operations.iter().filter(|it| it.outcome == Outcome::Unknown).count()),
            ("partitions", logs.len()),
            ("acked", logs.values().map(|log| log.acked.len()).sum()),
            ("read", logs.values().map(|log| log.read.len()).sum()),
            ("faults", history.operations.iter().filter(|it| matches!(it.action, Action::Fault { .. })).count()),
        ]);
        counts.extend(queues.counts);
        let transactions = transactions::check(history, &mut anomalies);
        let is_noticed = queues.failovers.are_noticed() || transactions.as_ref().is_some_and(|it| it.has_met_fault);
        let mut doubts = grounds::doubts(history, &logs, is_noticed);
        if let Some(transactions) = transactions {
            counts.retain(|_, count| *count > 0);
            for (what, count) in transactions.counts() {
                *counts.entry(what).or_default() += count;
            }
            doubts.extend(transactions.doubts());
        }
        doubts.extend(queues.doubts);
        Self { anomalies, doubts, counts, failovers: queues.failovers }
    }

    /// Returns the overall result.
    #[must_use]
    pub fn status(&self) -> Status {
        match (self.anomalies.0.is_empty(), self.doubts.is_empty()) {
            (false, _) => Status::Invalid,
            (true, false) => Status::Unknown,
            (true, true) => Status::Valid,
        }
    }

    /// Returns the whole verdict as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let anomaly = |(rule, (count, examples)): (&Rule, &(usize, Vec<String>))| json!({ "rule": rule.name(), "count": count, "examples": examples });
        let anomalies: Vec<Value> = self.anomalies.0.iter().map(anomaly).collect();
        json!({
            "verdict": self.status().name(), "counts": self.counts, "anomalies": anomalies, "doubts": self.doubts,
            "failovers": self.failovers,
        })
    }
}

impl Status {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Invalid => "invalid",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self.counts.iter().map(|(what, count)| format!("{count} {what}")).collect();
        writeln!(f, "{}: {}", self.status().name(), counts.join(", "))?;
        write!(f, "{}", self.failovers)?;
        for (rule, (count, examples)) in &self.anomalies.0 {
            writeln!(f, "{} ({count}):", rule.name())?;
            examples.iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        }
        self.doubts.iter().try_for_each(|doubt| writeln!(f, "proves nothing: {doubt}"))
    }
}
