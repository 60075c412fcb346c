//! Times to live under faults.

use std::time::Duration;

use rustix::process::Signal;
use tidelog_testkit::{pass, poll};

use crate::broker::Broker;

/// Regression: the monotonic clock runs on in a paused process, so the record expired as soon as the broker resumed.
#[test]
#[ignore = "slow; `just slow` runs it"]
fn a_pause_of_the_broker_uses_up_no_time_to_live() {
    let broker = Broker::with_queue("", "--ttl 12s -c on_expiry=drop");
    broker.done("produce orders --value taken");
    broker.done("produce orders --value left");
    broker.signal(Signal::STOP);
    // The length of the pause is the fault.
    pass(Duration::from_secs(13));
    broker.signal(Signal::CONT);
    assert_eq!(broker.take("emails", 1), ["taken"]);
    poll("the other record expires", || (broker.task("emails/0/1")["state"] == "dropped").then_some(()));
}
