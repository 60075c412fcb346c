//! Decides when alerts fire and resolve, by tracking findings over time. A finding is a rule violation seen by one
//! check. The caller passes the current time.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::finding::{AlertRule, Finding};

/// Maximum number of alerts tracked for one rule. If hundreds of groups lag, further alerts add no information.
const ALERTS_PER_RULE_MAX: usize = 100;

/// Tracks current and recent rule violations (findings), and the alerts that they have fired.
#[derive(Debug)]
pub struct AlertBook {
    after: Duration,
    /// The tracked findings, by rule and consumer group.
    known: BTreeMap<(AlertRule, Option<String>), Entry>,
    /// How many findings the last check dropped. A finding is dropped if its rule already has [`ALERTS_PER_RULE_MAX`]
    /// alerts.
    left_out: usize,
}

#[derive(Debug)]
struct Entry {
    alert: Alert,
    since: Instant,
    /// When a check last reported the finding.
    found: Instant,
    is_firing: bool,
    /// Whether the last check reported the finding.
    is_present: bool,
}

/// A violation of an alert rule, and the time when it began.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alert {
    pub rule: AlertRule,
    /// The consumer group or queue that the alert is about; `None` if it is about the broker itself.
    pub group: Option<String>,
    /// A description of the violation, from the latest check.
    pub message: String,
    /// When the finding was first reported, in milliseconds since the Unix epoch.
    pub since_ms: i64,
}

/// An alert that fired or resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertChange {
    pub alert: Alert,
    pub is_firing: bool,
}

impl AlertBook {
    /// Creates an empty book. An alert fires once its violation has lasted for the duration `after`, and resolves once
    /// the violation has been absent for the same duration. Some rules fire immediately instead.
    pub fn new(after: Duration) -> Self {
        Self { after, known: BTreeMap::new(), left_out: 0 }
    }

    /// Records all findings of one check, and returns the alerts that fired or resolved. Within each rule, `findings`
    /// must list the worst first.
    pub fn note(&mut self, findings: Vec<Finding>, now: Instant, now_ms: i64) -> Vec<AlertChange> {
        self.left_out = 0;
        for Finding { rule, group, message } in findings {
            let key = (rule, group);
            if let Some(entry) = self.known.get_mut(&key) {
                (entry.alert.message, entry.found) = (message, now);
            } else if self.count(rule) < ALERTS_PER_RULE_MAX {
                let alert = Alert { rule, group: key.1.clone(), message, since_ms: now_ms };
                self.known.insert(key, Entry { alert, since: now, found: now, is_firing: false, is_present: true });
            } else {
                self.left_out += 1;
            }
        }

        let (after, mut changes) = (self.after, Vec::new());
        self.known.retain(|_, entry| {
            let is_wrong = entry.found == now;
            entry.is_present = is_wrong;
            if is_wrong && !entry.is_firing && (now - entry.since >= after || entry.alert.rule.fires_at_once()) {
                entry.is_firing = true;
                changes.push(AlertChange { alert: entry.alert.clone(), is_firing: true });
            }
            if is_wrong || (entry.is_firing && now - entry.found < after) {
                return true;
            }
            if entry.is_firing {
                changes.push(AlertChange { alert: entry.alert.clone(), is_firing: false });
            }
            false
        });
        changes
    }

    fn count(&self, rule: AlertRule) -> usize {
        self.known.keys().filter(|(known, _)| *known == rule).count()
    }

    /// Returns the firing alerts.
    pub fn firing(&self) -> impl Iterator<Item = Alert> {
        self.known.values().filter(|entry| entry.is_firing).map(|entry| entry.alert.clone())
    }

    /// Returns the firing alerts that make the cluster unhealthy, without those that only wait to resolve.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Alert> {
        // An unusable store counts before its alert fires, because the refusal of a tiered topic points to the check.
        let due = self.known.values().filter(|entry| entry.is_firing || entry.alert.rule == AlertRule::TierStore);
        let present = due.filter(|entry| entry.is_present);
        present.filter(|entry| entry.alert.rule.affects_health()).map(|entry| entry.alert.clone())
    }

    /// Returns the number of findings that the last check dropped because their rule had too many alerts.
    pub fn left_out(&self) -> usize {
        self.left_out
    }
}

/// How long a caller waits for the check that it has asked for.
const ON_DEMAND_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets a caller ask for a check between the periodic ones.
#[derive(Debug, Default)]
pub struct OnDemand {
    pub asked: Notify,
    pub checked: Notify,
}

impl OnDemand {
    /// Checks the rules now, so that a health check sees what has just happened.
    pub(crate) async fn check_now(&self) {
        let checked = self.checked.notified();
        self.asked.notify_one();
        // No check follows during a shutdown.
        drop(timeout(ON_DEMAND_TIMEOUT, checked).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AFTER: Duration = Duration::from_secs(60);

    fn behind(group: &str) -> Finding {
        Finding { rule: AlertRule::GroupLag, group: Some(group.to_owned()), message: format!("{group} is behind") }
    }

    fn full() -> Finding {
        Finding { rule: AlertRule::DiskSpace, group: None, message: "the disk is full".to_owned() }
    }

    /// Simulates one rule check every ten seconds. Each character of `looks` is one check, and `x` means that the check
    /// finds a violation. In the result, `F` marks the check at which the alert fired, and `R` the one at which it
    /// resolved.
    fn live(looks: &str) -> String {
        let (mut book, begun) = (AlertBook::new(AFTER), Instant::now());
        let look = |(place, look): (usize, char)| {
            let passed = Duration::from_secs(10 * place as u64);
            let findings = if look == 'x' { vec![full()] } else { Vec::new() };
            let changes = book.note(findings, begun + passed, 0);
            match changes.as_slice() {
                [] => '.',
                [AlertChange { is_firing: true, .. }] => 'F',
                [AlertChange { is_firing: false, .. }] => 'R',
                more => panic!("{more:?}"),
            }
        };
        looks.chars().enumerate().map(look).collect()
    }

    #[test]
    fn lasting_finding_fires_once_and_resolves_once() {
        assert_eq!(live("xxxxxxxxx_________"), "......F.......R...");
    }

    #[test]
    fn clock_skew_fires_at_once_and_resolves_after_the_delay() {
        let (mut book, begun) = (AlertBook::new(AFTER), Instant::now());
        let wrong = Finding { rule: AlertRule::ClockSkew, group: None, message: "it is ahead".to_owned() };
        assert!(matches!(book.note(vec![wrong], begun, 0).as_slice(), [AlertChange { is_firing: true, .. }]));
        assert_eq!(book.note(Vec::new(), begun + AFTER / 2, 0), []);
        assert!(matches!(book.note(Vec::new(), begun + AFTER, 0).as_slice(), [AlertChange { is_firing: false, .. }]));
    }

    #[test]
    fn short_finding_does_not_fire() {
        assert_eq!(live("xxxxxx_xxxxxx_x_x_"), "..................");
    }

    #[test]
    fn short_recovery_does_not_resolve() {
        assert_eq!(live("xxxxxxx_____x_____x______"), "......F.................R");
    }

    #[test]
    fn excess_findings_are_counted_and_do_not_displace_other_rules() {
        let (mut book, begun) = (AlertBook::new(AFTER), Instant::now());
        let wrong = || {
            let groups = (0..ALERTS_PER_RULE_MAX + 7).map(|number| behind(&format!("group-{number}")));
            groups.chain([full()]).collect::<Vec<_>>()
        };
        assert_eq!(book.note(wrong(), begun, 5), []);
        assert_eq!(book.left_out(), 7);
        let changes = book.note(wrong(), begun + AFTER, 99);
        assert_eq!(
            (changes.len(), book.firing().count(), book.left_out()),
            (ALERTS_PER_RULE_MAX + 1, changes.len(), 7)
        );
        let disk = book.firing().find(|alert| alert.rule == AlertRule::DiskSpace).unwrap();
        assert_eq!((disk.message.as_str(), disk.since_ms), ("the disk is full", 5));
        assert_eq!(book.note(Vec::new(), begun + 2 * AFTER, 99).len(), ALERTS_PER_RULE_MAX + 1);
        assert_eq!((book.firing().count(), book.left_out()), (0, 0));
    }
}
