//! The result of a check of accounts.

use std::collections::BTreeMap;
use std::fmt;

use crate::Status;

/// How many records are printed for each violation in an account.
const EXAMPLES_MAX: usize = 2;

/// What has become of all confirmed records.
#[derive(Debug, Default)]
pub struct Statement {
    /// The number of confirmed records, by client.
    pub(super) confirmed: BTreeMap<String, usize>,
    /// The number of confirmed records, by what has become of them.
    pub(super) fates: BTreeMap<String, usize>,
    pub(super) faults: usize,
    /// What the mirrors have gone through; empty in a run without them.
    pub(super) mirrors: BTreeMap<String, usize>,
    /// The number of AMQP deliveries, by kind; empty in a run without them.
    pub(super) deliveries: BTreeMap<String, usize>,
    /// The affected records, by violation, account and the faults after which it was noticed.
    pub(super) violations: BTreeMap<String, Vec<String>>,
    /// The accounts without a final audit.
    pub(super) unaudited: Vec<String>,
}

impl Statement {
    /// Returns the overall result.
    #[must_use]
    pub fn status(&self) -> Status {
        if !self.violations.is_empty() {
            Status::Invalid
        } else if self.doubts().is_empty() {
            Status::Valid
        } else {
            Status::Unknown
        }
    }

    pub(super) fn count(&mut self, client: &str, fate: &str) {
        *self.confirmed.entry(client.to_owned()).or_default() += 1;
        *self.fates.entry(fate.to_owned()).or_default() += 1;
    }

    pub(super) fn count_for_mirrors(&mut self, what: &str, count: usize) {
        *self.mirrors.entry(what.to_owned()).or_default() += count;
    }

    pub(super) fn count_delivery(&mut self, kind: &str) {
        *self.deliveries.entry(kind.to_owned()).or_default() += 1;
    }

    pub(super) fn report(&mut self, violation: &str, place: &str, record: String) {
        self.violations.entry(format!("{violation} in {place}")).or_default().push(record);
    }

    fn doubts(&self) -> Vec<String> {
        let idle = self.confirmed.iter().filter(|(_, count)| **count == 0);
        let mut doubts: Vec<_> = idle.map(|(client, _)| format!("{client} has no confirmed record")).collect();
        if !self.unaudited.is_empty() {
            doubts.push(format!("no final audit of {}", self.unaudited.join(", ")));
        }
        if self.confirmed.is_empty() {
            doubts.push("no record was sent".to_owned());
        }
        if self.faults == 0 {
            doubts.push("there was no fault".to_owned());
        }
        doubts
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |counts: &BTreeMap<String, usize>| {
            counts.iter().map(|(what, count)| format!("{count} {what}")).collect::<Vec<_>>().join(", ")
        };
        writeln!(f, "{}: {} faults; confirmed: {}", self.status().name(), self.faults, listed(&self.confirmed))?;
        writeln!(f, "records: {}", listed(&self.fates))?;
        if !self.mirrors.is_empty() {
            writeln!(f, "mirrors: {}", listed(&self.mirrors))?;
        }
        if !self.deliveries.is_empty() {
            writeln!(f, "deliveries: {}", listed(&self.deliveries))?;
        }
        for (violation, records) in &self.violations {
            writeln!(f, "{violation} ({}):", records.len())?;
            records.iter().take(EXAMPLES_MAX).try_for_each(|record| writeln!(f, "  {record}"))?;
        }
        self.doubts().iter().try_for_each(|doubt| writeln!(f, "proves nothing: {doubt}"))
    }
}
