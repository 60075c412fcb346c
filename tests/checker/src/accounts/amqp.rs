//! Checks the duplicates and the order of an AMQP queue. The ledger finds its lost and unpublished messages.
//!
//! AMQP allows a duplicate after a failure, because an ack has no answer and may have been lost. So repeated deliveries
//! are judged only until the first fault. What the queue has stored is judged for the whole run.

use std::collections::{BTreeMap, BTreeSet};

use super::mirrors::Finding;

/// What the history says about an earlier delivery of a message.
#[derive(Clone, Copy)]
pub(super) struct Repeat {
    pub(super) follows_fault: bool,
    pub(super) follows_ack: bool,
    /// Whether the new delivery has the flag `redelivered`.
    pub(super) is_redelivered: bool,
}

/// A message in the topic of a queue.
pub(super) struct Published<'a> {
    /// The number of the message. A channel publishes each message once, in the order of their numbers.
    pub(super) record: u64,
    pub(super) channel: &'a str,
    pub(super) is_confirmed: bool,
}

impl Repeat {
    /// Returns the rule that the new delivery violates.
    pub(super) const fn violation(self) -> Option<&'static str> {
        if self.follows_fault {
            None
        } else if self.follows_ack {
            Some("delivered-after-ack")
        } else if !self.is_redelivered {
            Some("unflagged-repeat")
        } else {
            None
        }
    }
}

/// Checks that a queue has each message once, and the confirmed messages of each channel in their order.
pub(super) fn check_stored(messages: &[Published<'_>]) -> Vec<Finding> {
    let mut seen = BTreeSet::new();
    let mut last_of_channel = BTreeMap::new();
    let mut findings = Vec::new();
    for &Published { record, channel, is_confirmed } in messages {
        if !seen.insert(record) {
            findings.push(Finding { rule: "stored-twice", record });
        } else if is_confirmed && last_of_channel.insert(channel, record).is_some_and(|last| last > record) {
            findings.push(Finding { rule: "out-of-order", record });
        }
    }
    findings
}
