//! Tests of partitions that no longer receive writes.

use tidelog_log::LogConfig;
use tidelog_proto::ids::{Offset, RaftIndex};

use super::machines::{GROUP, fill, frames, leader, reaches, three_replicas, until};
use crate::partition::group::Group;
use crate::partition::group_tests::clean_up;
use crate::replicated_log::ReplicatedLog;

/// Regression: only an append could seal a segment. In an idle partition, deleted records therefore stayed in the
/// active segment and never freed their disk space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_records_free_their_space_on_every_replica() {
    let (_machines, _brokers, groups) = three_replicas().await;
    fill(&groups, 0..5).await;
    let leading = leader(&groups).await;
    assert_eq!(leading.delete_records(Offset::new(5)).await, Ok(Offset::new(5)));
    for group in &groups {
        reaches(group, 5).await;
        let is_released = async || {
            clean_up(group, &LogConfig::default()).await;
            group.reader().segments().iter().map(|segment| segment.log_bytes).sum::<u64>() <= 1000
        };
        until("the segment is deleted", is_released).await;
        assert!(group.reader().end_index() < RaftIndex::new(15), "one entry seals it: {}", group.reader().end_index());
        let names = |group: &Group| group.reader().segments().iter().map(|segment| segment.name).collect::<Vec<_>>();
        assert_eq!((names(group), frames(group)), (names(&groups[0]), frames(&groups[0])));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_without_readers_learn_the_last_commit_and_empty_their_caches() {
    let (_machines, brokers, groups) = three_replicas().await;
    fill(&groups, 0..20).await;
    let place = groups.iter().position(|group| !group.leadership().borrow().is_serving).expect("two follow");
    let (group, host) = (&groups[place], &brokers[place].host);
    let (reader, log) = (group.reader(), host.peers().groups().log(GROUP).expect("it is open"));
    let is_committed = || reader.log_end_offset().get() == 20 && reader.committed_end() == reader.end_index();
    until("the commit arrives", async || is_committed() && host.tail_cache_bytes() == 0).await;
    assert!(!log.is_read());
    let consumer = group.last_stable_offset();
    assert!(log.is_read());
    drop(consumer);
    assert!(log.is_read(), "between two reads");
}
