//! Schedules, which submit a task for each tick.

use tidelog_client::{BrokerId, Client, Queue, Record, RecordSelection, Schedule};
use tidelog_proto::queue::SCHEDULED_AT;
use tidelog_raft::metadata::{MetadataCommand, ScheduleCursor};

use super::steps::{open, until};
use crate::brokers::start_cluster;
use crate::running::create;

/// Returns the ticks of the waiting tasks, in seconds.
async fn ticks(queue: &Queue) -> Vec<i64> {
    let tasks = queue.records(RecordSelection::default()).collect(usize::MAX).await.unwrap_or_default();
    let tick = |value: &[u8]| String::from_utf8_lossy(value).parse::<i64>().expect("a time") / 1000;
    tasks.iter().map(|task| tick(task.record.headers.get(SCHEDULED_AT).expect("a tick"))).collect()
}

async fn two_more_ticks(queue: &Queue) {
    let before = queue.schedules().await.expect("a broker answers")[0].next_ms.expect("a tick") / 1000;
    until("two more tasks arrive", async || ticks(queue).await.last() > Some(&before)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_tick_has_one_task_although_leaders_fail_and_repeat_a_tick() {
    let mut cluster = start_cluster(3).await;
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    create(&client, "orders", 3).await;
    let queue = open(&client, "emails", &[]).await;
    queue.put_schedule(Schedule::new("report", "* * * * * *", Record::task("go"))).await.unwrap();
    two_more_ticks(&queue).await;

    // A leader that fails after it has produced a task leaves the cursor one tick behind.
    let metadata = cluster.broker(1).unwrap().node().metadata();
    until("the cursor moves back", async || {
        let state = metadata.state().borrow().clone();
        let stored = state.queues().find(|it| it.name.as_str() == "emails").unwrap();
        let from = stored.schedules.values().next().unwrap().cursor;
        let to = ScheduleCursor { after_ms: from.after_ms - 1000, sequence: from.sequence.saturating_sub(1), ..from };
        let back = MetadataCommand::AdvanceSchedule { queue: stored.name.clone(), name: "report".to_owned(), from, to };
        let is_changed = |outcome| outcome != tidelog_raft::metadata::MetadataOutcome::Unchanged;
        from.sequence > 0 && metadata.propose(&back).await.is_ok_and(is_changed)
    })
    .await;
    let leader = metadata.leadership().borrow().leader.map_or(1, BrokerId::get);
    cluster.kill(leader).unwrap();
    two_more_ticks(&queue).await;

    queue.delete_schedule("report").await.unwrap();
    let ticks = ticks(&queue).await;
    assert_eq!(ticks, (ticks[0]..).take(ticks.len().max(3)).collect::<Vec<_>>());
    assert_eq!(queue.schedules().await.unwrap(), []);
    cluster.stop().await.unwrap();
}
