//! Records what becomes of each message, as a history of accounts. The body of a message is its number, in decimal.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::{Value, json};
use tidelog_prove::Recorder;

use super::QUEUE;

/// The sets only tell the run when to end. The verdict does not use them.
pub(super) struct Messages {
    recorder: Arc<Recorder>,
    confirmed: RefCell<BTreeSet<u64>>,
    acknowledged: RefCell<BTreeSet<u64>>,
}

/// Returns the number in a body. A damaged body gives a number that was never published, which the checker reports.
pub(super) fn number_of(body: &[u8]) -> u64 {
    String::from_utf8_lossy(body).parse().unwrap_or(u64::MAX)
}

impl Messages {
    pub(super) fn open(recorder: Arc<Recorder>) -> Self {
        let messages = Self { recorder, confirmed: RefCell::default(), acknowledged: RefCell::default() };
        messages.note(&json!({ "action": "open", "account": QUEUE, "rules": { "is_queue": true } }));
        messages
    }

    /// Returns a number above those of all earlier messages and channels.
    pub(super) fn next_number(&self) -> u64 {
        self.recorder.next()
    }

    /// Records that a channel is about to publish a message, and returns the number of that message.
    pub(super) fn publish(&self, channel: u64) -> u64 {
        let number = self.next_number();
        let key = format!("channel-{channel}");
        self.note(&json!({ "action": "send", "account": QUEUE, "record": number, "key": key, "client": "amqp" }));
        number
    }

    pub(super) fn confirm(&self, number: u64) {
        self.note(&json!({ "action": "confirm", "record": number }));
        self.confirmed.borrow_mut().insert(number);
    }

    pub(super) fn deliver(&self, number: u64, is_redelivered: bool) {
        self.note(&json!({ "action": "deliver", "record": number, "is_redelivered": is_redelivered }));
    }

    /// Records that a consumer is about to acknowledge a message.
    pub(super) fn acknowledge(&self, number: u64) {
        self.note(&json!({ "action": "accept", "record": number }));
        self.acknowledged.borrow_mut().insert(number);
    }

    pub(super) fn has_confirm_after(&self, number: u64) -> bool {
        self.confirmed.borrow().last().is_some_and(|last| *last > number)
    }

    pub(super) fn are_acknowledged(&self) -> bool {
        self.confirmed.borrow().is_subset(&self.acknowledged.borrow())
    }

    /// Ends the history with the messages in the queue's topic. The queue has no dead letters for the audit to find.
    pub(super) fn close(&self, stored: &[u64]) {
        self.note(&json!({ "action": "begin_audit", "account": QUEUE }));
        self.note(&json!({ "action": "read_queue", "account": QUEUE, "records": stored }));
        self.note(&json!({ "action": "audit", "account": QUEUE, "records": [], "is_final": true }));
    }

    fn note(&self, event: &Value) {
        self.recorder.note(0, event);
    }
}
