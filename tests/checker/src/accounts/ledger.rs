//! Follows each record through the events, and decides whether its removal was due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::amqp::{self, Published, Repeat};
use super::events::{Action, Comparison, Event, Rules};
use super::mirrors::{self, Trace};
use super::statement::Statement;

/// How much too early a rule may apply. Brokers compare their clocks by messages, which take time.
const TOLERANCE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Ledger {
    accounts: BTreeMap<String, Account>,
    /// The account of each record.
    homes: BTreeMap<u64, String>,
    /// The last faults that were active together.
    faults: Vec<String>,
    active_faults: usize,
    statement: Statement,
}

#[derive(Default)]
struct Account {
    rules: Rules,
    records: BTreeMap<u64, Record>,
    audit_begun: Option<Duration>,
    is_closed: bool,
    /// Only the source of a mirror has one.
    promotion: Option<Promotion>,
}

#[derive(Clone, Copy)]
struct Promotion {
    begun: Duration,
    is_forced: bool,
}

#[derive(Default)]
struct Record {
    key: String,
    client: String,
    sent: Duration,
    /// Whether it was sent around a suspend. A broker that has just woken stamps it with the time before the jump of the
    /// clocks, until it has compared them. That jump counts towards a time to live that ends in a dead letter.
    may_precede_jump: bool,
    confirmed: Option<Duration>,
    is_delivered: bool,
    is_accepted: bool,
    is_rejected: bool,
    is_aborted: bool,
    is_consumed: bool,
    /// When a consumer first received it from the copy of a mirror.
    seen_in_copy: Option<Duration>,
    dead_letter_cause: Option<String>,
    /// Whether the statement has a violation for this record already.
    is_reported: bool,
}

struct Audit {
    begun: Duration,
    ended: Duration,
    found: BTreeSet<u64>,
    is_final: bool,
}

impl Ledger {
    /// Applies an event. Returns `None` if it refers to an event that is missing.
    pub(super) fn apply(&mut self, event: Event) -> Option<()> {
        let now = Duration::from_nanos(event.time);
        match event.action {
            Action::Open { account, rules } => {
                self.accounts.insert(account, Account { rules, ..Account::default() });
            }
            Action::Send { account, record, key, client } => {
                self.statement.confirmed.entry(client.clone()).or_default();
                let may_precede_jump = self.active_faults > 0 && self.faults.iter().any(|fault| fault == "suspend");
                let sent = Record { key, client, sent: now, may_precede_jump, ..Record::default() };
                self.accounts.get_mut(&account)?.records.insert(record, sent);
                self.homes.insert(record, account);
            }
            Action::Accept { record }
            | Action::Reject { record }
            | Action::DeadLetter { record, .. }
            | Action::Deliver { record, .. }
                if !self.homes.contains_key(&record) =>
            {
                self.statement.report("never-sent", "a queue", format!("record {record}"));
            }
            Action::Consume { record } | Action::SeeInCopy { record } if !self.homes.contains_key(&record) => {
                self.statement.report("never-sent", "a mirrored topic", format!("record {record}"));
            }
            Action::Confirm { record } => self.record(record)?.confirmed = Some(now),
            Action::Accept { record } => self.record(record)?.is_accepted = true,
            Action::Reject { record } => self.record(record)?.is_rejected = true,
            Action::DeadLetter { record, cause } => self.dead_letter(record, cause, now)?,
            Action::BeginAudit { account } => self.accounts.get_mut(&account)?.audit_begun = Some(now),
            Action::Audit { account, records, is_final } => {
                let begun = self.accounts.get_mut(&account)?.audit_begun.take()?;
                self.audit(&account, &Audit { begun, ended: now, found: records, is_final })?;
            }
            Action::Deliver { record, is_redelivered } => self.deliver(record, is_redelivered, now)?,
            Action::ReadQueue { account, records } => self.read_queue(&account, &records, now)?,
            Action::Fault { name, state } => self.fault(name, &state),
            Action::Abort { record } => self.record(record)?.is_aborted = true,
            Action::Consume { record } => self.record(record)?.is_consumed = true,
            Action::SeeInCopy { record } => {
                self.record(record)?.seen_in_copy.get_or_insert(now);
            }
            Action::StopMirror { account, problem } => {
                let place = format!("{account}, after {}", self.faults.join(" + "));
                self.statement.report("mirror-stopped", &place, problem);
            }
            Action::BeginPromotion { account, is_forced } => {
                self.accounts.get_mut(&account)?.promotion = Some(Promotion { begun: now, is_forced });
                self.statement.count_for_mirrors(if is_forced { "forced promotions" } else { "planned promotions" }, 1);
            }
            Action::EndPromotion => {
                self.statement.count_for_mirrors("promoted during faults", usize::from(self.active_faults > 0));
            }
            Action::Compare(comparison) => self.compare(&comparison, now)?,
        }
        Some(())
    }

    pub(super) fn finish(mut self) -> Statement {
        let open = self.accounts.into_iter().filter(|(_, account)| !account.is_closed);
        self.statement.unaudited = open.map(|(name, _)| name).collect();
        self.statement
    }

    fn record(&mut self, id: u64) -> Option<&mut Record> {
        self.accounts.get_mut(self.homes.get(&id)?)?.records.get_mut(&id)
    }

    fn fault(&mut self, name: String, state: &str) {
        if state == "begun" {
            if self.active_faults == 0 {
                self.faults.clear();
            }
            self.faults.push(name);
            self.active_faults += 1;
            self.statement.faults += 1;
        } else if state == "healed" {
            self.active_faults = self.active_faults.saturating_sub(1);
        }
    }

    fn dead_letter(&mut self, id: u64, cause: String, now: Duration) -> Option<()> {
        let account = self.accounts.get(self.homes.get(&id)?)?;
        let record = account.records.get(&id)?;
        let is_due = match cause.as_str() {
            "expired" if record.may_precede_jump => account.rules.ttl_ms.is_some(),
            "expired" => record.has_outlived(account.rules.ttl_ms, now),
            "overflow" => account.rules.length_max.is_some_and(|max| account.successors(id, record).count() >= max),
            "rejected" => record.is_rejected,
            _ => false,
        };
        self.record(id)?.dead_letter_cause = Some(cause);
        if is_due { Some(()) } else { self.report("undue-dead-letter", id, now) }
    }

    fn deliver(&mut self, id: u64, is_redelivered: bool, now: Duration) -> Option<()> {
        let follows_fault = self.statement.faults > 0;
        let record = self.record(id)?;
        if !std::mem::replace(&mut record.is_delivered, true) {
            self.statement.count_delivery("first");
            return Some(());
        }

        let repeat = Repeat { follows_fault, follows_ack: record.is_accepted, is_redelivered };
        self.statement.count_delivery(if repeat.follows_ack { "repeated after an ack" } else { "requeued" });
        repeat.violation().map_or(Some(()), |rule| self.report(rule, id, now))
    }

    fn read_queue(&mut self, name: &str, ids: &[u64], now: Duration) -> Option<()> {
        let account = self.accounts.get(name)?;
        let mut messages = Vec::new();
        for &id in ids {
            match account.records.get(&id) {
                Some(it) => {
                    messages.push(Published { record: id, channel: &it.key, is_confirmed: it.confirmed.is_some() });
                }
                None => self.statement.report("never-sent", name, format!("record {id}")),
            }
        }
        amqp::check_stored(&messages).into_iter().try_for_each(|finding| self.report(finding.rule, finding.record, now))
    }

    fn audit(&mut self, name: &str, audit: &Audit) -> Option<()> {
        let account = self.accounts.get_mut(name)?;
        account.is_closed = audit.is_final;
        for id in audit.found.iter().filter(|id| !account.records.contains_key(id)) {
            self.statement.report("never-sent", name, format!("record {id}"));
        }
        if account.rules.is_queue && !audit.is_final {
            return Some(());
        }
        let mut lost = Vec::new();
        for (id, record) in account.records.iter().filter(|(_, record)| record.is_confirmed_before(audit.begun)) {
            let fate = account.fate(*id, record, audit);
            if fate.is_none() {
                lost.push(*id);
            }
            if audit.is_final {
                self.statement.count(&record.client, fate.unwrap_or("lost"));
            }
        }
        lost.into_iter().try_for_each(|id| self.report("lost", id, audit.ended))
    }

    /// Makes the final audits of both sides of a mirror, and compares them.
    fn compare(&mut self, comparison: &Comparison, now: Duration) -> Option<()> {
        let begun = self.accounts.get_mut(&comparison.account)?.audit_begun.take()?;
        let source = self.accounts.get(&comparison.account)?;
        let promotion = source.promotion?;
        let mut traces = BTreeMap::new();
        for (id, record) in source.records.iter().chain(&self.accounts.get(&comparison.copy_account)?.records) {
            let trace = Trace {
                is_of_source: source.records.contains_key(id),
                is_confirmed: record.confirmed.is_some(),
                is_confirmed_before_promotion: record.is_confirmed_before(promotion.begun),
                is_aborted: record.is_aborted,
                is_seen_in_copy: record.seen_in_copy.is_some_and(|seen| seen < begun),
                is_consumed: record.is_consumed,
                is_accepted: record.is_accepted,
                is_rejected: record.is_rejected,
            };
            traces.insert(*id, trace);
        }
        let (copied, produced): (BTreeSet<u64>, _) =
            comparison.in_copy().into_iter().partition(|id| source.records.contains_key(id));
        self.statement.count_for_mirrors("copied records", copied.len());
        self.statement.count_for_mirrors("aborted records", traces.values().filter(|it| it.is_aborted).count());
        let audit = |found| Audit { begun, ended: now, found, is_final: true };
        self.audit(&comparison.account, &audit(comparison.in_source()))?;
        self.audit(&comparison.copy_account, &audit(produced))?;
        let findings = mirrors::compare(comparison, &traces, promotion.is_forced);
        findings.into_iter().try_for_each(|finding| self.report(finding.rule, finding.record, now))
    }

    fn report(&mut self, violation: &str, id: u64, now: Duration) -> Option<()> {
        let faults = self.faults.join(" + ");
        let record = self.record(id)?;
        if !std::mem::replace(&mut record.is_reported, true) {
            let Record { client, sent, dead_letter_cause, .. } = record;
            let cause = dead_letter_cause.as_ref().map_or_default(|cause| format!(" ({cause})"));
            let example = format!("record {id} of {client}{cause}, sent at {sent:.1?}, noticed at {now:.1?}");
            let when = if faults.is_empty() { "before any fault".to_owned() } else { format!("after {faults}") };
            let place = format!("{}, {when}", self.homes.get(&id)?);
            self.statement.report(violation, &place, example);
        }
        Some(())
    }
}

impl Account {
    /// Returns what has become of a confirmed record, or `None` if nothing explains its absence.
    fn fate<'a>(&self, id: u64, record: &'a Record, audit: &Audit) -> Option<&'a str> {
        let cause = record.dead_letter_cause.as_deref();
        if audit.found.contains(&id) {
            Some(cause.unwrap_or("readable"))
        } else if self.rules.is_queue && record.is_accepted {
            Some(cause.unwrap_or("accepted"))
        } else if record.has_outlived(self.rules.retention_ms, audit.ended) {
            Some("past retention")
        } else if self.rules.drops_expired && record.has_outlived(self.rules.ttl_ms, audit.ended) {
            Some("expired")
        } else {
            (self.rules.is_compacted && self.is_superseded(id, record, audit)).then_some("compacted")
        }
    }

    /// Checks for a later record of the same key. While clients write, it may lie beyond the end of the audit.
    fn is_superseded(&self, id: u64, record: &Record, audit: &Audit) -> bool {
        self.successors(id, record).any(|(later_id, later)| {
            let may_be_unread = !audit.is_final && !later.is_confirmed_before(audit.begun);
            later.key == record.key && (may_be_unread || audit.found.contains(later_id))
        })
    }

    /// Returns the records that the log may have after this one.
    fn successors(&self, id: u64, record: &Record) -> impl Iterator<Item = (&u64, &Record)> {
        self.records.iter().filter(move |(other_id, other)| **other_id != id && !other.is_confirmed_before(record.sent))
    }
}

impl Record {
    fn is_confirmed_before(&self, time: Duration) -> bool {
        self.confirmed.is_some_and(|confirmed| confirmed < time)
    }

    fn has_outlived(&self, limit_ms: Option<u64>, now: Duration) -> bool {
        limit_ms.is_some_and(|limit_ms| self.sent + Duration::from_millis(limit_ms) <= now + TOLERANCE)
    }
}
