//! Each rule, with a history that it explains and one that it does not.

mod amqp;
mod mirrors;

use serde_json::{Value, json};

use super::{AccountsError, Statement, check_accounts};
use crate::Status;

/// A history of one account and one fault.
#[derive(Clone, Default)]
struct History {
    lines: String,
    now_ms: u64,
}

impl History {
    fn new(rules: &Value) -> Self {
        let opened = Self::default().add(json!({ "action": "open", "account": "a", "rules": rules }));
        opened.add(json!({ "action": "fault", "name": "pause", "state": "begun" }))
    }

    fn add(&self, mut event: Value) -> Self {
        event["time"] = (self.now_ms * 1_000_000).into();
        Self { lines: format!("{}{event}\n", self.lines), now_ms: self.now_ms + 1 }
    }

    fn after(&self, ms: u64) -> Self {
        Self { now_ms: self.now_ms + ms, ..self.clone() }
    }

    fn send(&self, record: u64, key: &str) -> Self {
        self.add(json!({ "action": "send", "account": "a", "record": record, "key": key, "client": "rust" }))
    }

    fn note(&self, action: &str, record: u64) -> Self {
        self.add(json!({ "action": action, "record": record }))
    }

    fn store(&self, record: u64, key: &str) -> Self {
        self.send(record, key).note("confirm", record)
    }

    fn dead(&self, record: u64, cause: &str) -> Self {
        self.add(json!({ "action": "dead_letter", "record": record, "cause": cause }))
    }

    fn begin(&self) -> Self {
        self.add(json!({ "action": "begin_audit", "account": "a" }))
    }

    fn find(&self, records: &[u64]) -> Self {
        self.add(json!({ "action": "audit", "account": "a", "records": records, "is_final": false }))
    }

    fn check(&self) -> Statement {
        check_accounts(self.lines.as_bytes()).unwrap()
    }

    /// Returns the violations after a final audit, or else the status.
    fn close(&self, records: &[u64]) -> String {
        let audit = json!({ "action": "audit", "account": "a", "records": records, "is_final": true });
        let statement = self.begin().add(audit).check();
        match statement.status() {
            Status::Invalid => statement.violations.keys().map(|key| key.trim_end_matches(", after pause")).collect(),
            status => status.name().to_owned(),
        }
    }
}

#[test]
fn only_confirmed_records_must_be_readable() {
    let history = History::new(&json!({})).store(1, "k").send(2, "k");
    assert_eq!(history.close(&[1]), "valid");
    assert_eq!(history.close(&[1, 2]), "valid");
    assert_eq!(history.close(&[2]), "lost in a");
    assert_eq!(history.close(&[1, 3]), "never-sent in a");
    assert_eq!(history.note("accept", 3).close(&[1]), "never-sent in a queue");
}

#[test]
fn an_audit_may_miss_only_records_that_are_confirmed_meanwhile() {
    let history = History::new(&json!({})).send(1, "k");
    assert_eq!(history.begin().note("confirm", 1).find(&[]).close(&[1]), "valid");
    assert_eq!(history.note("confirm", 1).begin().find(&[]).close(&[1]), "lost in a");
}

#[test]
fn retention_must_be_due_when_the_record_is_first_missed() {
    let history = History::new(&json!({ "retention_ms": 5000 })).after(60_000).store(1, "k");
    assert_eq!(history.after(4000).close(&[]), "valid");
    assert_eq!(history.after(3900).close(&[]), "lost in a");
    assert_eq!(history.begin().find(&[]).after(9000).close(&[]), "lost in a");
}

#[test]
fn compaction_must_leave_a_later_record_of_the_key() {
    let history = History::new(&json!({ "is_compacted": true })).store(1, "k");
    assert_eq!(history.store(2, "k").close(&[2]), "valid");
    assert_eq!(history.store(2, "k").close(&[1]), "lost in a");
    assert_eq!(history.store(2, "other").close(&[2]), "lost in a");
    assert_eq!(history.send(2, "k").close(&[]), "lost in a");
    assert_eq!(history.begin().store(2, "k").find(&[]).close(&[2]), "valid");
}

#[test]
fn concurrent_records_of_a_key_cannot_supersede_each_other() {
    let history = History::new(&json!({ "is_compacted": true })).send(1, "k").store(2, "k").note("confirm", 1);
    assert_eq!(history.close(&[1]), "valid");
    assert_eq!(history.close(&[2]), "valid");
    assert_eq!(history.close(&[]), "lost in a");
}

#[test]
fn a_job_is_accepted_or_its_dead_letter_stays_readable() {
    let history = History::new(&json!({ "is_queue": true })).store(1, "k").begin().find(&[]);
    assert_eq!(history.note("accept", 1).close(&[]), "valid");
    assert_eq!(history.close(&[]), "lost in a");
    assert_eq!(history.note("reject", 1).close(&[]), "lost in a");
    assert_eq!(history.note("reject", 1).dead(1, "rejected").close(&[1]), "valid");
    assert_eq!(history.note("reject", 1).dead(1, "rejected").close(&[]), "lost in a");
    for cause in ["rejected", "expired", "overflow", "evicted"] {
        assert_eq!(history.dead(1, cause).close(&[1]), "undue-dead-letter in a");
    }
}

#[test]
fn expiry_must_be_due_and_drops_only_on_request() {
    let keeping = History::new(&json!({ "is_queue": true, "ttl_ms": 5000 })).store(1, "k");
    assert_eq!(keeping.after(5000).dead(1, "expired").close(&[1]), "valid");
    assert_eq!(keeping.dead(1, "expired").after(5000).close(&[1]), "undue-dead-letter in a");
    assert_eq!(keeping.after(5000).close(&[]), "lost in a");
    let dropping = History::new(&json!({ "is_queue": true, "ttl_ms": 5000, "drops_expired": true })).store(1, "k");
    assert_eq!(dropping.after(5000).close(&[]), "valid");
    assert_eq!(dropping.close(&[]), "lost in a");
}

#[test]
fn a_suspend_may_make_a_dead_letter_of_a_new_record_but_drops_none() {
    let suspend = json!({ "action": "fault", "name": "suspend", "state": "begun" });
    let woken = |rules: Value| History::new(&rules).add(suspend.clone()).store(1, "k");
    assert_eq!(woken(json!({ "is_queue": true, "ttl_ms": 5000 })).dead(1, "expired").close(&[1]), "valid");
    assert!(woken(json!({ "is_queue": true })).dead(1, "expired").close(&[1]).starts_with("undue-dead-letter"));
    assert!(woken(json!({ "is_queue": true, "ttl_ms": 5000, "drops_expired": true })).close(&[]).starts_with("lost"));
}

#[test]
fn overflow_needs_a_full_queue_of_later_records() {
    let history = History::new(&json!({ "is_queue": true, "length_max": 2 })).store(1, "k").store(2, "k").send(3, "k");
    assert_eq!(history.dead(1, "overflow").note("accept", 2).close(&[1]), "valid");
    assert_eq!(history.dead(2, "overflow").note("accept", 1).close(&[2]), "undue-dead-letter in a");
}

#[test]
fn a_history_without_confirms_faults_or_a_final_audit_proves_nothing() {
    let history = History::new(&json!({}));
    assert_eq!(history.close(&[]), "unknown");
    assert_eq!(history.send(1, "k").close(&[1]), "unknown");
    let other = json!({ "action": "open", "account": "b", "rules": {} });
    assert_eq!(history.add(other).store(1, "k").close(&[1]), "unknown");
    let calm = History::default().add(json!({ "action": "open", "account": "a", "rules": {} }));
    assert_eq!(calm.store(1, "k").close(&[1]), "unknown");
}

#[test]
fn a_malformed_history_is_an_error() {
    let dangling = History::new(&json!({})).note("confirm", 1);
    assert!(matches!(check_accounts(dangling.lines.as_bytes()), Err(AccountsError::Dangling { line: 3 })));
    let misspelt = History::new(&json!({ "retention": 1 }));
    assert!(matches!(check_accounts(misspelt.lines.as_bytes()), Err(AccountsError::Syntax(_))));
}
