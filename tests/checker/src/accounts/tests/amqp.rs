//! The rules of an AMQP queue. The key of a message names its channel.

use serde_json::json;

use super::History;

/// Returns a queue with the confirmed message 1, before the first fault.
fn queue() -> History {
    History::default().add(json!({ "action": "open", "account": "a", "rules": { "is_queue": true } })).store(1, "k")
}

impl History {
    fn deliver(&self, record: u64, is_redelivered: bool) -> Self {
        self.add(json!({ "action": "deliver", "record": record, "is_redelivered": is_redelivered }))
    }

    fn ack(&self, record: u64) -> Self {
        self.deliver(record, false).note("accept", record)
    }

    fn pause(&self) -> Self {
        self.add(json!({ "action": "fault", "name": "pause", "state": "begun" }))
    }

    /// Returns the first violated rule once the queue has stored these messages, or else the status.
    fn read_queue(&self, records: &[u64]) -> String {
        let verdict =
            self.pause().add(json!({ "action": "read_queue", "account": "a", "records": records })).close(&[]);
        verdict.split(' ').next().unwrap().to_owned()
    }
}

#[test]
fn a_confirmed_message_is_delivered_until_a_consumer_acknowledges_it() {
    assert_eq!(queue().ack(1).send(2, "k").read_queue(&[1, 2]), "valid");
    assert_eq!(queue().read_queue(&[1]), "lost");
    assert_eq!(queue().deliver(1, false).read_queue(&[1]), "lost");
}

#[test]
fn an_unpublished_message_is_neither_delivered_nor_stored() {
    assert_eq!(queue().ack(1).deliver(9, false).read_queue(&[1]), "never-sent");
    assert_eq!(queue().ack(1).read_queue(&[1, 9]), "never-sent");
}

#[test]
fn only_a_fault_brings_an_acknowledged_message_back() {
    assert_eq!(queue().ack(1).deliver(1, true).read_queue(&[1]), "delivered-after-ack");
    assert_eq!(queue().ack(1).pause().deliver(1, true).read_queue(&[1]), "valid");
}

#[test]
fn only_after_a_fault_may_a_repeated_delivery_lack_its_flag() {
    let delivered = queue().deliver(1, false);
    assert_eq!(delivered.deliver(1, true).note("accept", 1).read_queue(&[1]), "valid");
    assert_eq!(delivered.ack(1).read_queue(&[1]), "unflagged-repeat");
    assert_eq!(delivered.pause().ack(1).read_queue(&[1]), "valid");
}

#[test]
fn no_fault_stores_a_message_twice() {
    assert_eq!(queue().pause().ack(1).read_queue(&[1, 1]), "stored-twice");
    assert_eq!(queue().pause().ack(1).send(2, "k").read_queue(&[1, 2, 2]), "stored-twice");
}

#[test]
fn the_confirmed_messages_of_a_channel_keep_their_order() {
    assert_eq!(queue().ack(1).store(2, "k").ack(2).read_queue(&[2, 1]), "out-of-order");
    assert_eq!(queue().ack(1).store(2, "other").ack(2).read_queue(&[2, 1]), "valid");
    assert_eq!(queue().ack(1).send(2, "k").store(3, "k").ack(3).read_queue(&[1, 3, 2]), "valid");
}
