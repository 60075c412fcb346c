//! The audit log: logins, refusals and permitted changes. Each event is a log line of the target `tidelog::audit`, and
//! once a cluster has users also a record in the topic `__audit`. No event contains a secret or the content of a
//! record.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use serde_json::json;
use tokio::sync::mpsc;

use super::changes::Conclusion;
use crate::clock::now_ms;

/// The maximum number of records that wait for the topic, and of different events whose repetitions are counted.
const EVENTS_MAX: usize = 10_000;

/// The maximum number of different events of one caller between two flushes. Further ones lose their permission and
/// details, so that one caller cannot displace the events of others.
const CALLER_EVENTS_MAX: usize = 500;

/// The room in the queue for the topic that only logins and changes may use.
const RESERVED: usize = EVENTS_MAX / 10;

/// What happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A user or a joining broker has authenticated.
    Login,
    /// Credentials were missing or invalid.
    Unauthenticated,
    /// A caller lacked a permission.
    Refused,
    /// In a dry run, a caller lacked a permission and was served.
    WouldRefuse,
    /// A change was permitted. Its conclusion tells whether it took effect.
    Change,
    /// Reading records was permitted.
    Read,
    /// Events were dropped.
    Gap,
}

/// An entry of the audit log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Event {
    pub(crate) kind: Kind,
    pub(crate) principal: String,
    /// What the caller has authenticated with, such as `token:ID`; empty if that is unknown.
    pub(crate) credential: String,
    pub(crate) address: Option<IpAddr>,
    /// The gRPC method, or the HTTP path.
    pub(crate) call: &'static str,
    /// The operation and the resource, such as `write topic:orders`.
    pub(crate) permission: String,
    /// The request of a change, or why credentials were refused.
    pub(crate) detail: String,
}

/// The audit log of one broker.
#[derive(Debug)]
pub struct AuditLog {
    broker_id: u32,
    records: mpsc::Sender<String>,
    /// Taken by the task that writes the topic.
    pub unwritten: Mutex<Option<mpsc::Receiver<String>>>,
    recent: Mutex<Recent>,
    /// The number of events that were dropped since the last flush.
    gap: AtomicU64,
    dropped: Counter,
}

/// The events since the last [`AuditLog::flush`].
#[derive(Debug, Default)]
struct Recent {
    /// Each event with the number of its repetitions.
    repeated: BTreeMap<Event, u64>,
    /// The number of different events of each principal and address.
    by_caller: BTreeMap<(String, Option<IpAddr>), usize>,
}

impl Kind {
    /// Whether the event is kept when there are too many. Only callers with valid credentials or a permission cause it.
    const fn is_essential(self) -> bool {
        matches!(self, Self::Login | Self::Change | Self::Gap)
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Unauthenticated => "unauthenticated",
            Self::Refused => "refused",
            Self::WouldRefuse => "would-refuse",
            Self::Change => "change",
            Self::Read => "read",
            Self::Gap => "gap",
        }
    }
}

impl AuditLog {
    pub(crate) fn new(broker_id: u32, dropped: Counter) -> Self {
        let (records, unwritten) = mpsc::channel(EVENTS_MAX);
        let unwritten = Mutex::new(Some(unwritten));
        Self { broker_id, records, unwritten, recent: Mutex::default(), gap: AtomicU64::new(0), dropped }
    }

    /// Records an event. Repetitions are only counted until the next flush, so that a retrying client cannot flood the
    /// log. `is_stored` also queues the event for the topic.
    pub(crate) fn record(&self, event: &Event, is_stored: bool) {
        let mut event = Cow::Borrowed(event);
        let mut recent = self.recent.lock();
        let Recent { repeated, by_caller } = &mut *recent;
        let caller = (event.principal.clone(), event.address);
        let is_flooding = by_caller.get(&caller).is_some_and(|count| *count >= CALLER_EVENTS_MAX);
        if is_flooding && !event.kind.is_essential() && !repeated.contains_key(&*event) {
            let event = event.to_mut();
            event.permission = "(others)".to_owned();
            (event.credential, event.detail) = Default::default();
        }
        if let Some(count) = repeated.get_mut(&*event) {
            *count += 1;
            return;
        }
        if repeated.len() < EVENTS_MAX {
            repeated.insert((*event).clone(), 0);
            *by_caller.entry(caller).or_default() += 1;
        } else if !event.kind.is_essential() {
            return self.note_dropped();
        }
        drop(recent);
        self.write(&event, None, 1, is_stored);
    }

    /// Records how often each event was repeated, and how many were dropped.
    pub fn flush(&self, is_stored: bool) {
        let repeated = std::mem::take(&mut *self.recent.lock()).repeated;
        let (principal, credential, permission, detail) = Default::default();
        let gap = Event { kind: Kind::Gap, principal, credential, address: None, call: "", permission, detail };
        let all = [(gap, self.gap.swap(0, Ordering::Relaxed))].into_iter().chain(repeated);
        all.filter(|(_, count)| *count > 0).for_each(|(event, count)| self.write(&event, None, count, is_stored));
    }

    /// Writes an event, whether or not it repeats another one.
    pub(super) fn write(&self, event: &Event, conclusion: Option<&Conclusion<'_>>, count: u64, is_stored: bool) {
        let Event { kind, principal, credential, address, call, permission, detail } = event;
        let (event, address) = (kind.as_str(), address.map_or_default(|address| address.to_string()));
        let (outcome, result) = conclusion.map(|it| (it.outcome.as_str(), it.result)).unzip();
        let change = conclusion.and_then(|it| it.change);
        tracing::info!(
            target: "tidelog::audit", principal, credential, address, call, permission, detail, count, outcome, result,
            change = change.map(ToString::to_string), "{event}"
        );
        let record = || {
            json!({
                "time_ms": now_ms(),
                "broker": self.broker_id,
                "event": event,
                "principal": principal,
                "credential": credential,
                "address": address,
                "call": call,
                "permission": permission,
                "detail": detail,
                "count": count,
                "outcome": outcome,
                "result": result,
                "change": change,
            })
        };
        let has_room = kind.is_essential() || self.records.capacity() > RESERVED;
        if is_stored && !(has_room && self.records.try_send(record().to_string()).is_ok()) {
            self.note_dropped();
        }
    }

    fn note_dropped(&self) {
        self.gap.fetch_add(1, Ordering::Relaxed);
        self.dropped.inc();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(number: usize) -> Event {
        let (principal, permission) = ("ana".to_owned(), format!("read topic:{number}"));
        let (credential, detail) = Default::default();
        Event { kind: Kind::Refused, principal, credential, address: None, call: "Fetch", permission, detail }
    }

    fn written(records: &mut mpsc::Receiver<String>) -> Vec<(String, u64)> {
        let parsed = std::iter::from_fn(|| serde_json::from_str::<serde_json::Value>(&records.try_recv().ok()?).ok());
        parsed.map(|record| (record["event"].as_str().unwrap().to_owned(), record["count"].as_u64().unwrap())).collect()
    }

    #[test]
    fn repetitions_are_counted_and_dropped_events_leave_a_gap() {
        let log = AuditLog::new(1, Counter::default());
        let mut records = log.unwritten.lock().take().unwrap();
        (0..5).for_each(|_| log.record(&refusal(0), true));
        log.flush(true);
        assert_eq!(written(&mut records), [("refused".to_owned(), 1), ("refused".to_owned(), 4)]);

        let of_user = |number: usize| Event { principal: number.to_string(), ..refusal(0) };
        (0..EVENTS_MAX + 3).for_each(|number| log.record(&of_user(number), true));
        log.record(&Event { kind: Kind::Login, ..refusal(0) }, true);
        let found = written(&mut records);
        assert_eq!((found.len(), found.last().unwrap().0.as_str()), (EVENTS_MAX - RESERVED + 1, "login"));
        log.flush(true);
        assert_eq!((written(&mut records), log.dropped.get()), (vec![("gap".to_owned(), 1003)], 1003));
    }

    #[test]
    fn one_caller_cannot_displace_the_events_of_others() {
        let log = AuditLog::new(1, Counter::default());
        let mut records = log.unwritten.lock().take().unwrap();
        (0..2 * EVENTS_MAX).for_each(|number| log.record(&refusal(number), true));
        log.record(&Event { principal: "bob".to_owned(), ..refusal(0) }, true);
        assert_eq!((written(&mut records).len(), log.dropped.get()), (CALLER_EVENTS_MAX + 2, 0));
    }
}
