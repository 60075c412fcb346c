//! Tests of append times, and of how brokers compare their wall clocks.

use std::sync::Arc;

use tidelog_log::environment::simulated::SimulatedEnvironment;
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_proto::batch::{DecodeLimits, TimestampType};
use tidelog_proto::ids::{BrokerId, Offset};

use super::machines::{Machines, frames, leader, poll, reaches, replicas, three_replicas};
use crate::partition::full_disk_tests::RunningMachine;
use crate::partition::group_tests::{append, batch};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_have_the_append_time_of_their_entry_on_every_replica() {
    let (_machines, _brokers, groups) = three_replicas().await;
    let marked = batch(&["a", "b"], None).with_log_append_time(1).expect("it is a batch");
    assert_eq!(append(leader(&groups).await, marked).await.map(|at| at.base_offset), Ok(Offset::new(0)));
    for group in &groups {
        reaches(group, 2).await;
        assert_eq!(frames(group), frames(&groups[0]));
    }
    let frames = frames(&groups[0]);
    let (frame, stored) = frames.iter().find_map(|frame| Some((frame, frame.batch()?))).expect("it is stored");
    assert_eq!(stored.header().attributes().timestamp_type(), TimestampType::LogAppendTime);
    let times: Vec<i64> = stored
        .records(DecodeLimits::DEFAULT)
        .expect("its checksum is right")
        .map(|record| record.expect("sound").timestamp)
        .collect();
    assert_eq!(times, [frame.stamp().append_time_ms; 2]);
    assert!(times[0] > 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_measure_how_far_their_clocks_differ() {
    let machines = Machines::new(2);
    let ahead = RunningMachine::new(SimulatedEnvironment::new(1));
    ahead.machine.set_now_ms(RealEnvironment::new().now_ms() + 3_600_000);
    let first = machines.start_on(Arc::new(ahead.machine.clone()), 1, None);
    let second = machines.start(2, Some(first.host.me().identity.cluster_id));
    let initial_voters = replicas(1..=2);
    let _groups = [first.open(&initial_voters).await, second.open(&initial_voters).await];
    for (broker, other, hours) in [(&first, 2, -1), (&second, 1, 1)] {
        let compared = async || broker.host.peers().clocks_ahead_ms().remove(&BrokerId::new(other));
        let ahead_ms = poll("they exchange heartbeats", compared).await;
        // Allow two minutes of error, because the simulated clock stands still while the real one advances.
        assert!((ahead_ms - hours * 3_600_000).abs() < 120_000, "{ahead_ms}");
    }
}
