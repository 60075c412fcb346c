//! Export and import of the delivery state.

use tidelog_proto::api::v1::{RecordAction, RecordState};
use tidelog_proto::queue::DELIVER_AT;

use super::leader::{ACCEPT, Leader, RETRY, START_MS, at, policy};
use crate::queues::dispatcher::Changed;

#[test]
fn an_imported_queue_goes_on_where_the_exported_one_was() {
    let mut old = Leader::new("order=key", &["done", "a", "a", "held"]);
    old.produce("", &[(DELIVER_AT, START_MS + 60_000)]);
    old.process(ACCEPT);
    old.process(RETRY);
    old.deliver(1).unwrap();
    old.run();
    ["a", "cancelled", "new"].into_iter().for_each(|key| old.produce(key, &[]));
    old.change(6, RecordAction::Cancel);
    old.commit();
    let read_offset = old.dispatcher.records().position();
    let mut saved = old.dispatcher.status().export(at(0), read_offset, 2);
    saved.extend(old.dispatcher.status().export(at(saved[1].offset + 1), read_offset, 100));

    let mut new = Leader::new("order=key paused=restoring", &[]);
    (new.log, new.log_end) = (old.log.clone(), old.log_end);
    new.dispatcher.seek(read_offset);
    for expected in [Changed::Yes, Changed::No] {
        for record in &saved {
            new.run();
            let terms = new.queued(record.offset).unwrap().terms;
            assert_eq!(new.dispatcher.import(record, Some(&terms), true, new.now), expected, "{record:?}");
        }
    }
    new.run();
    new.fail_over();
    new.dispatcher.configure(policy("order=key"), None);
    new.pass(300);
    assert_eq!((new.status(1).attempts, new.status(1).due_ms), (1, old.status(1).due_ms));
    assert_eq!(new.status(4).state(), RecordState::Delayed);
    assert_eq!(new.drain(), [3, 7]);
    new.pass(60_000);
    assert_eq!(new.drain(), [4, 1, 2, 5]);
}
