//! Tests each rule with two short, similar queue histories: one violates the rule, and the other does not.

use serde_json::{Value, json};

use crate::anomalies::Rule;
use crate::verdict::{Status, Verdict};

/// The process ID of the queue member in these histories.
const MEMBER: u64 = 2;

/// Builds a history. Only `wait` advances the time. The leader epoch of a delivery is its lock ID divided by 100.
#[derive(Clone, Default)]
struct Story {
    lines: Vec<Value>,
    now_ms: u64,
    /// The sent records by offset.
    contents: Vec<Value>,
}

fn merged(mut object: Value, changes: Value) -> Value {
    object.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    object
}

/// Starts a history with one queue and one member, and advances the time to 1,000 ms. `changes` overrides queue
/// configs.
fn queue(changes: Value) -> Story {
    let policy = json!({
        "topic": "t", "attempts_max": 2, "backoff_max_ms": 50, "lock_ms": 1000, "lock_max_ms": 2000,
        "reconnect_timeout_ms": 500, "unsettled_max": 100, "is_ordered": false, "dead_letters_block": false,
        "drops_expired": false, "latency_max_ms": 100,
    });
    let created = Story::default().note("create", merged(policy, changes));
    created.note("join", json!({ "prefetch": 2, "renews": true })).wait(1000)
}

fn plain() -> Story {
    queue(json!({}))
}

/// Returns a history in which the member has received offset 0 with lock ID 1, and has not settled it.
fn held() -> Story {
    plain().sent(&[]).delivered(0, 1, 1)
}

impl Story {
    fn line(mut self, process: u64, kind: &str, fields: Value) -> Self {
        let time = self.now_ms * 1_000_000;
        let line = json!({ "time": time, "process": process, "kind": kind, "queue": "q", "partition": "t/0" });
        self.lines.push(merged(line, fields));
        self
    }

    fn operation(self, kind: &str, fields: Value) -> Self {
        self.line(1, "invoke", fields.clone()).line(1, kind, fields)
    }

    fn note(self, event: &str, fields: Value) -> Self {
        let note = json!({ "action": "queue", "event": event, "clock_ms": self.now_ms });
        self.line(MEMBER, "ok", merged(note, fields))
    }

    /// Replaces a field of the last event in the history. `pointer` is a JSON pointer.
    fn with(mut self, pointer: &str, value: impl Into<Value>) -> Self {
        *self.lines.last_mut().unwrap().pointer_mut(pointer).unwrap() = value.into();
        self
    }

    fn wait(mut self, ms: u64) -> Self {
        self.now_ms += ms;
        self
    }

    /// Adds events in which a producer sends the next record and a plain consumer reads it.
    fn sent(mut self, headers: &[(&str, &str)]) -> Self {
        let offset = self.contents.len();
        let content =
            json!({ "key": "k", "value": offset.to_string(), "timestamp_ms": self.now_ms, "headers": headers });
        self.contents.push(content.clone());
        self.note("submit", json!({ "value": offset, "content": content }))
            .operation("ok", json!({ "action": "send", "records": [[offset, offset]] }))
            .operation("ok", json!({ "action": "poll", "records": { "t/0": [[offset, offset]] } }))
            .note("read", json!({ "value": offset, "content": content }))
    }

    fn delivered(self, offset: usize, lock: u64, attempt: u32) -> Self {
        let earlier = self.lines.iter().filter(|line| line["event"] == "deliver" && line["offset"] == offset).count();
        let fields = json!({
            "offset": offset, "lock": lock, "epoch": lock / 100, "attempt": attempt, "delivery_count": earlier + 1,
            "content": self.contents[offset],
        });
        self.note("deliver", fields)
    }

    fn settle(self, kind: &str, verb: &str, offset: usize, lock: u64) -> Self {
        let fields = json!({ "verb": verb, "offset": offset, "lock": lock, "text": null, "delay_ms": null });
        self.operation(kind, merged(json!({ "action": "queue", "event": "settle" }), fields))
    }

    /// Adds a confirmed settlement of the record at offset 0. `lock` is the lock ID of its delivery.
    fn settled(self, verb: &str, lock: u64) -> Self {
        self.settle("ok", verb, 0, lock)
    }

    fn fault(self, state: &str) -> Self {
        self.line(0, "ok", json!({ "action": "fault", "name": "kill", "state": state }))
    }

    fn killed(self) -> Self {
        self.fault("begun").fault("acted").fault("healed")
    }

    fn transferred(self) -> Self {
        self.operation("ok", json!({ "action": "queue", "event": "transfer" }))
    }

    fn crashed(self) -> Self {
        self.line(MEMBER, "ok", json!({ "action": "crash" }))
    }

    fn drained(self, end: u64) -> Self {
        self.line(1, "ok", json!({ "action": "drained", "partitions": { "t/0": end } }))
    }

    /// Adds an event that finds the record at offset 0 in the dead-letter topic.
    fn letter(self, cause: &str, attempts: &str) -> Self {
        let mut content = self.contents[0].clone();
        let added = [("source", "t/0@0"), ("queue", "q"), ("cause", cause), ("attempts", attempts)];
        let added = added.map(|(name, value)| json!([format!("tidelog-dlq-{name}"), value]));
        content["headers"].as_array_mut().unwrap().extend(added);
        self.note("dead-letter", json!({ "content": content }))
    }

    fn described(self, counts: Value) -> Self {
        self.note("describe", json!({ "counts": counts }))
    }

    /// Records the final states by offset, each as `state` or `state:cause`.
    fn ends(self, states: &[&str]) -> Self {
        self.ends_with(states, json!({}))
    }

    fn ends_with(self, states: &[&str], counts: Value) -> Self {
        states.iter().enumerate().fold(self.described(counts), |story, (offset, state)| {
            let (state, cause) = state.split_once(':').map_or((*state, None), |(state, cause)| (state, Some(cause)));
            story.note("status", json!({ "offset": offset, "state": state, "cause": cause, "result": null }))
        })
    }

    fn verdict(&self) -> Verdict {
        let lines: Vec<String> = self.lines.iter().map(Value::to_string).collect();
        crate::check(lines.join("\n").as_bytes()).unwrap()
    }

    #[track_caller]
    fn breaks(&self, rules: &[Rule]) {
        let verdict = self.verdict();
        assert_eq!(verdict.anomalies.rules(), rules, "{verdict}");
    }

    #[track_caller]
    fn breaks_nothing(&self) {
        self.breaks(&[]);
    }
}

#[test]
fn a_settled_record_is_not_delivered_again() {
    for verb in ["accept", "reject"] {
        held().settled(verb, 1).delivered(0, 2, 1).breaks(&[Rule::SettledRedelivery]);
    }
    let after_failover = |kind| held().settle(kind, "accept", 0, 1).killed().delivered(0, 101, 1);
    after_failover("ok").sent(&[]).delivered(1, 102, 1).breaks(&[Rule::SettledRedelivery]);
    after_failover("info").sent(&[]).delivered(1, 102, 1).breaks_nothing();
    // A delivery from the deposed leader (lock ID 1) may still arrive after the new leader has confirmed the accept.
    plain().sent(&[]).killed().delivered(0, 101, 1).settled("accept", 101).delivered(0, 1, 1).breaks_nothing();
}

#[test]
fn a_late_accept_does_not_settle_the_delivery_to_another_member() {
    let again = || held().wait(2000).delivered(0, 2, 2);
    again().settled("accept", 1).breaks(&[Rule::SettledRedelivery]);
    again().settle("fail", "accept", 0, 1).breaks_nothing();
    again().settle("info", "accept", 0, 2).settled("accept", 1).breaks_nothing();
    again().settled("retry", 2).settled("reject", 1).letter("retry", "2").ends(&["dead:retry"]).breaks_nothing();
    again().killed().settled("accept", 1).breaks_nothing();
}

#[test]
fn a_lock_holds_until_it_expires_or_its_leader_fails() {
    held().wait(1500).delivered(0, 2, 2).breaks(&[Rule::DoubleLock]);
    held().wait(1950).delivered(0, 2, 2).breaks_nothing();
    held().transferred().delivered(0, 101, 1).breaks(&[Rule::DoubleLock]);
    held().killed().delivered(0, 101, 1).breaks_nothing();
    held().crashed().wait(100).delivered(0, 2, 2).breaks(&[Rule::DoubleLock]);
    held().crashed().wait(500).delivered(0, 2, 2).breaks_nothing();
    // A member that has crashed cannot resend its accept to the new leader.
    let unanswered = || held().transferred().settle("info", "accept", 0, 1);
    unanswered().crashed().wait(500).delivered(0, 101, 1).breaks_nothing();
    unanswered().wait(500).delivered(0, 101, 1).breaks(&[Rule::DoubleLock]);
    held().note("leave", json!({})).delivered(0, 2, 1).breaks_nothing();
    // The broker was killed 11 s earlier, which is too long ago to excuse a second delivery of a locked record.
    plain().killed().wait(11_000).sent(&[]).delivered(0, 1, 1).delivered(0, 2, 1).breaks(&[Rule::DoubleLock]);
}

#[test]
fn each_delivery_has_its_own_lock_id() {
    held().sent(&[]).delivered(1, 1, 1).breaks(&[Rule::LockReuse]);
    held().sent(&[]).delivered(1, 2, 1).breaks_nothing();
}

#[test]
fn failures_count_up_to_the_limit() {
    let second = || held().settled("retry", 1).delivered(0, 2, 2);
    second().breaks_nothing();
    second().settled("retry", 2).delivered(0, 3, 3).breaks(&[Rule::ExcessAttempt]);
    second().killed().delivered(0, 101, 1).breaks(&[Rule::LostAttempt]);
    held().settled("retry", 1).delivered(0, 2, 1).breaks(&[Rule::LostAttempt]);
    held().wait(2000).delivered(0, 2, 1).breaks(&[Rule::LostAttempt]);
    let forgotten = |kind| held().settle(kind, "retry", 0, 1).killed().delivered(0, 101, 1).with("/delivery_count", 1);
    let failover = |kind| forgotten(kind).sent(&[]).delivered(1, 102, 1);
    failover("ok").breaks(&[Rule::LostAttempt]);
    failover("info").breaks_nothing();
}

#[test]
fn a_release_is_not_a_failure() {
    held().settled("release", 1).delivered(0, 2, 1).breaks_nothing();
    held().settled("release", 1).delivered(0, 2, 2).breaks(&[Rule::CountedRelease]);
    held().settled("release", 1).delivered(0, 3, 2).with("/delivery_count", 3).breaks_nothing();
}

#[test]
fn records_of_a_key_are_delivered_one_after_the_other() {
    let two = |policy| queue(policy).sent(&[]).sent(&[]).delivered(0, 1, 1);
    let ordered = || two(json!({ "is_ordered": true }));
    let second = |story: Story| story.delivered(1, 2, 1).settle("ok", "accept", 1, 2);
    second(ordered().settled("accept", 1)).ends(&["done", "done"]).breaks_nothing();
    second(ordered()).settled("accept", 1).ends(&["done", "done"]).breaks(&[Rule::KeyOrder]);
    second(two(json!({}))).settled("accept", 1).ends(&["done", "done"]).breaks_nothing();
    // The leader delivered the key's second record before the accept of the first was durable. After the failover the
    // first record is delivered again, out of order.
    second(ordered().settle("info", "accept", 0, 1)).killed().delivered(0, 101, 1).breaks(&[Rule::KeyOrder]);

    let dead = |blocks: bool| {
        two(json!({ "is_ordered": true, "dead_letters_block": blocks })).settled("reject", 1).letter("rejected", "1")
    };
    second(dead(false)).ends(&["dead", "done"]).breaks_nothing();
    second(dead(true)).ends(&["dead", "done"]).breaks(&[Rule::KeyOrder]);
    dead(true).ends(&["dead", "blocked"]).breaks_nothing();
    dead(false).ends(&["dead", "blocked"]).breaks(&[Rule::Unfinished]);
}

#[test]
fn a_record_is_delivered_between_its_due_time_and_its_expiry() {
    let delayed = || plain().sent(&[("tidelog-deliver-at", "1500")]);
    delayed().wait(400).delivered(0, 1, 1).breaks(&[Rule::EarlyDelivery]);
    delayed().wait(500).delivered(0, 1, 1).breaks_nothing();
    let retried = || held().settled("retry", 1).with("/delay_ms", 500);
    retried().wait(400).delivered(0, 2, 2).breaks(&[Rule::EarlyDelivery]);
    retried().wait(500).delivered(0, 2, 2).breaks_nothing();

    let expiring =
        || plain().sent(&[("tidelog-expires-at", "1100")]).delivered(0, 1, 1).wait(500).settled("release", 1);
    expiring().delivered(0, 2, 1).breaks(&[Rule::ExpiredDelivery]);
    expiring().killed().delivered(0, 2, 1).breaks_nothing();
    plain().killed().sent(&[("tidelog-expires-at", "900")]).delivered(0, 1, 1).breaks(&[Rule::ExpiredDelivery]);
}

#[test]
fn a_queue_delivers_only_the_records_that_are_meant_for_it() {
    let filtered = |colour| queue(json!({ "filter": ["colour", "red"] })).sent(&[("colour", colour)]);
    filtered("red").delivered(0, 1, 1).breaks_nothing();
    filtered("blue").delivered(0, 1, 1).breaks(&[Rule::UnwantedDelivery]);
    filtered("blue").ends(&["skipped"]).breaks_nothing();
    filtered("red").ends(&["skipped"]).breaks(&[Rule::LostRecord]);
    for header in [("tidelog-only-for-queue", "other"), ("tidelog-expires-at", "soon")] {
        plain().sent(&[header]).delivered(0, 1, 1).breaks(&[Rule::UnwantedDelivery]);
    }
    let ids = |second| plain().sent(&[("tidelog-message-id", "a")]).sent(&[("tidelog-message-id", second)]);
    ids("a").delivered(1, 1, 1).breaks(&[Rule::UnwantedDelivery]);
    ids("b").delivered(1, 1, 1).breaks_nothing();
}

#[test]
fn members_and_plain_consumers_receive_the_sent_records() {
    held().drained(1).breaks_nothing();
    held().with("/content/key", "other").breaks(&[Rule::AlteredRecord]);
    plain().sent(&[]).with("/content/timestamp_ms", 1).breaks(&[Rule::AlteredRecord]);
    held().with("/offset", 7).drained(1).breaks(&[Rule::QueuePhantom]);
    held().drained(2).breaks(&[Rule::OffsetGap]);
}

#[test]
fn an_available_record_reaches_a_member_with_room() {
    plain().sent(&[]).wait(100).delivered(0, 1, 1).breaks_nothing();
    plain().sent(&[]).wait(150).delivered(0, 1, 1).breaks(&[Rule::Stall]);
    plain().sent(&[]).transferred().wait(150).delivered(0, 101, 1).breaks_nothing();
    plain().sent(&[("tidelog-deliver-at", "1500")]).wait(650).delivered(0, 1, 1).breaks(&[Rule::Stall]);
    held().settled("retry", 1).wait(200).delivered(0, 2, 2).breaks(&[Rule::Stall]);
    // The late delivery is not a stall: the member already holds a record, so it may have had no room for another.
    held().sent(&[]).wait(150).delivered(1, 2, 1).breaks_nothing();
}

#[test]
fn a_member_holds_no_more_records_than_its_prefetch() {
    let full = || held().sent(&[]).delivered(1, 2, 1).sent(&[]);
    full().delivered(2, 3, 1).breaks(&[Rule::ExcessDelivery]);
    full().settle("info", "accept", 0, 1).delivered(2, 3, 1).breaks_nothing();
    full().wait(2000).delivered(2, 3, 1).breaks_nothing();
}

#[test]
fn the_final_state_of_each_record_has_a_cause() {
    held().settle("info", "accept", 0, 1).ends(&["done"]).breaks_nothing();
    held().settle("fail", "accept", 0, 1).ends(&["done"]).breaks(&[Rule::LostRecord]);
    held().ends(&["done"]).breaks(&[Rule::LostRecord]);
    held().ends(&[]).breaks(&[Rule::LostRecord]);
    held().ends(&["dropped:duplicate"]).breaks(&[Rule::LostRecord]);
    held().ends(&["acquired"]).breaks(&[Rule::Unfinished]);
    let delayed = || plain().sent(&[("tidelog-deliver-at", "1500")]);
    delayed().ends(&["delayed"]).breaks_nothing();
    delayed().wait(600).ends(&["delayed"]).breaks(&[Rule::Unfinished]);
    let dropped = |drops: bool, at| {
        queue(json!({ "drops_expired": drops })).sent(&[("tidelog-expires-at", at)]).ends(&["dropped:expired"])
    };
    dropped(true, "900").breaks_nothing();
    dropped(true, "9000").breaks(&[Rule::LostRecord]);
    dropped(false, "900").breaks(&[Rule::LostRecord]);
}

#[test]
fn confirmed_settlements_and_their_results_are_kept() {
    held().settled("accept", 1).ends(&["available"]).breaks(&[Rule::LostSettlement]);
    held().settled("reject", 1).ends(&["backoff"]).breaks(&[Rule::LostSettlement]);
    let done = || held().settled("accept", 1).with("/text", "42").ends(&["done"]);
    done().with("/result", "42").breaks_nothing();
    done().with("/result", "41").breaks(&[Rule::WrongResult]);
    done().breaks(&[Rule::WrongResult]);
}

#[test]
fn a_dead_record_has_one_exact_dead_letter_with_its_cause() {
    let rejected = || held().settled("reject", 1);
    rejected().letter("rejected", "1").ends(&["dead"]).breaks_nothing();
    rejected().ends(&["dead"]).breaks(&[Rule::LostDeadLetter]);
    rejected().letter("rejected", "1").letter("rejected", "1").breaks(&[Rule::DuplicateDeadLetter]);
    rejected().letter("rejected", "1").with("/content/value", "").breaks(&[Rule::AlteredDeadLetter]);
    rejected().with("/text", "a reason").letter("rejected", "1").breaks(&[Rule::UnfoundedDeadLetter]);
    held().letter("timeout", "2").breaks_nothing();
    held().letter("timeout", "1").breaks(&[Rule::UnfoundedDeadLetter]);
    for cause in ["rejected", "retry", "expired", "invalid_header", "retention"] {
        held().letter(cause, "2").breaks(&[Rule::UnfoundedDeadLetter]);
    }
    held().settled("accept", 1).letter("timeout", "2").ends(&["done"]).breaks(&[Rule::UnfoundedDeadLetter]);
}

#[test]
fn all_replicas_report_the_same_correct_and_bounded_state() {
    let counts = |accepted: u64, bytes: u64| json!({ "accepted": accepted, "state_bytes": bytes });
    let done = |counts| held().settled("accept", 1).ends_with(&["done"], counts);
    done(counts(1, 100)).described(counts(1, 100)).breaks_nothing();
    done(counts(1, 100)).described(counts(1, 101)).breaks(&[Rule::DivergentState]);
    done(counts(2, 100)).breaks(&[Rule::WrongCount]);
    done(counts(1, 600)).breaks(&[Rule::OversizedState]);
}

#[test]
fn the_verdict_reports_gaps_and_repeated_deliveries_by_fault() {
    let verdict = held().killed().wait(700).delivered(0, 101, 1).sent(&[]).verdict();
    assert_eq!(verdict.to_json()["failovers"], json!({ "kill": { "count": 1, "gap_ms_max": 700, "repeated": 1 } }));
}

#[test]
fn a_queue_needs_deliveries_a_final_state_and_a_noticed_fault_to_prove_anything() {
    let work = |story: Story, lock: u64| {
        let offset = story.contents.len();
        story.wait(1).sent(&[]).delivered(offset, lock, 1).settle("ok", "accept", offset, lock)
    };
    let nine = || (1..10).fold(plain(), work);
    let status = |story: Story| story.drained(10).ends(&["done"; 10]).verdict().status();
    assert_eq!(status(work(nine(), 10)), Status::Valid);
    assert_eq!(work(nine(), 10).drained(10).verdict().status(), Status::Unknown);
    assert_eq!(status(work(nine().killed(), 10)), Status::Unknown);
    assert_eq!(status(work(nine().killed(), 101)), Status::Valid);
}
