//! The `tracing` events of the client, all under the target `tidelog_client`. They report what the client handles by
//! itself, and the application would otherwise not see.

use std::fmt::Display;
use std::time::Duration;

use tidelog_proto::ids::{Offset, TopicName};
use tokio::time::Instant;
use tracing::{info, warn};

const TARGET: &str = "tidelog_client";

/// The target for records whose deliveries are not awaited. A program that counts them itself can turn it off.
const DELIVERIES: &str = "tidelog_client::deliveries";

/// How long failures must last to count as an outage. Clients leave a silent leader within this time.
pub(crate) const OUTAGE_MIN: Duration = Duration::from_secs(10);

/// The time between two warnings of one outage.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Reports that a call has failed, and is repeated.
pub(crate) fn call_retried(failures: u32, error: &dyn Display) {
    info!(target: TARGET, failures, %error, "call failed, retrying");
}

/// Reports that a stream has ended. `client` is `producer`, `consumer`, `group member` or `queue member`.
pub(crate) fn stream_lost(client: &str, error: &dyn Display) {
    info!(target: TARGET, client, %error, "stream lost, reconnecting");
}

/// Reports that a broker has refused a batch or a read, which is repeated.
pub(crate) fn partition_retried(topic: &TopicName, partition: u32, error: &dyn Display) {
    info!(target: TARGET, %topic, partition, %error, "partition unavailable, retrying");
}

/// Warns of a subscribed topic that the group cannot read. It waits for the topic, so a misspelt name is no error.
pub(crate) fn subscribed_topic_unavailable(group: &str, topic: &TopicName, error: &dyn Display) {
    warn!(target: TARGET, group, %topic, %error, "subscribed topic unavailable, waiting for it");
}

/// Warns that a group member commits records which the application may not have processed.
pub(crate) fn read_ahead(topic: &TopicName) {
    warn!(target: TARGET, %topic, "committing records that the application still holds; use a GroupWorker or AutoCommit::Marked");
}

/// Warns of an assigned topic that was deleted, or that a rule now hides.
pub(crate) fn assigned_topic_unavailable(topic: &TopicName, error: &dyn Display) {
    warn!(target: TARGET, %topic, %error, "assigned topic unavailable, waiting for it");
}

/// Warns that a topic has more partitions than when it was assigned.
pub(crate) fn partitions_unread(topic: &TopicName, partition_count: u32) {
    warn!(target: TARGET, %topic, partition_count, "added partitions are not read; use follow instead of assign_topic");
}

/// Warns of a replay that starts beyond the end of every partition.
pub(crate) fn replay_beyond_end(topic: &TopicName, start: Offset, end: Offset) {
    warn!(target: TARGET, %topic, %start, %end, "replay starts beyond the end of every partition, and returns nothing");
}

/// Warns that a filter has skipped this many records, because it needs fields of values that are not JSON.
pub(crate) fn unreadable_skipped(topic: &TopicName, count: u64) {
    warn!(target: TARGET, %topic, count, "the filter has skipped values that are not JSON");
}

/// Warns that an assigned topic did not exist, so that a misspelt name does not pass for an idle topic.
pub(crate) fn assigned_topic_missing(topic: &TopicName) {
    warn!(target: TARGET, %topic, "assigned topic did not exist, and was created just now; check its name");
}

/// Warns of partitions that stay stopped until the application seeks. `error` has stopped the first of them.
pub(crate) fn partitions_stopped(count: usize, error: &dyn Display) {
    warn!(target: TARGET, count, %error, "partitions stopped, seek to read them again");
}

/// Warns that a partition is not read, because the application has not said where it starts.
pub(crate) fn start_awaited(partition: &str, waited: Duration) {
    warn!(target: TARGET, partition, seconds = waited.as_secs(), "waiting for start_with");
}

/// Warns that a member keeps a partition in which its application makes no progress.
pub(crate) fn record_unfinished(partition: &str, waited: Duration) {
    warn!(target: TARGET, partition, seconds = waited.as_secs(), "the application has not finished a record, and keeps its partition");
}

/// Warns that a member has lost its partitions.
pub(crate) fn session_lost(group: &str, partitions: usize, cause: &dyn Display) {
    warn!(target: TARGET, group, partitions, %cause, "group session lost, uncommitted records are delivered again");
}

/// Warns that the group has refused an automatic commit.
pub(crate) fn commit_refused(group: &str, error: &dyn Display) {
    warn!(target: TARGET, group, %error, "automatic commit refused, processed records may be delivered again");
}

/// Warns that the work on this many jobs of a queue does not count.
pub(crate) fn locks_lost(queue: &str, count: usize) {
    warn!(target: TARGET, queue, count, "locks lost, these jobs may be delivered again");
}

/// Warns that a member stops its heartbeats or renewals.
pub(crate) fn application_stalled(stall_timeout: Duration) {
    warn!(target: TARGET, ?stall_timeout, "the application's runtime is blocked, letting a member's session or locks expire");
}

/// Warns that members run on the application's runtime.
pub(crate) fn no_session_thread(error: &dyn Display) {
    warn!(target: TARGET, %error, "cannot start the session thread, so blocking the runtime ends sessions and locks");
}

/// Warns of records that a producer could not finish, because its runtime has shut down.
pub(crate) fn records_abandoned(count: u64) {
    warn!(target: DELIVERIES, count, "producer stopped with unacknowledged records, which may be lost; call Producer::close");
}

/// Warns of failed records that the application does not wait for.
pub(crate) fn records_failed(count: u64, first_error: &dyn Display) {
    warn!(target: DELIVERIES, count, %first_error, "records failed after their deliveries were dropped");
}

/// Warns that the oldest record of a producer has waited this long.
pub(crate) fn writes_delayed(waited: Duration, cause: &dyn Display) {
    warn!(target: TARGET, client = "producer", seconds = waited.as_secs(), %cause, "cannot write, retrying");
}

/// Spaces the repetitions of a warning.
#[derive(Debug, Default)]
pub(crate) struct Reminder {
    warned: Option<Instant>,
}

impl Reminder {
    /// Returns true at the first call, and then at most once a minute.
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.warned.is_none_or(|warned| warned.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.warned = Some(Instant::now());
        }
        is_due
    }
}

/// Turns the failures of a reader into warnings, if they outlast a change of leaders.
#[derive(Debug, Default)]
pub(crate) struct Outage(Option<Failures>);

#[derive(Debug)]
struct Failures {
    first: Instant,
    last: Instant,
    warned: Option<Instant>,
}

impl Outage {
    /// Notes that the reader cannot read now. A failure long after the last one starts a new outage.
    pub(crate) fn note_failure(&mut self, client: &str, cause: &dyn Display) {
        if let Some(duration) = self.due_warning(Instant::now()) {
            warn!(target: TARGET, client, seconds = duration.as_secs(), %cause, "cannot read, retrying");
        }
    }

    /// Notes that the reader works.
    pub(crate) fn end(&mut self, client: &str) {
        if self.0.take().is_some_and(|failures| failures.warned.is_some()) {
            info!(target: TARGET, client, "reading resumed");
        }
    }

    /// Counts a failure, and returns the duration of the outage if a warning is due.
    fn due_warning(&mut self, now: Instant) -> Option<Duration> {
        self.0.take_if(|failures| now - failures.last >= OUTAGE_MIN);
        let failures = self.0.get_or_insert(Failures { first: now, last: now, warned: None });
        failures.last = now;
        if now < failures.warned.map_or(failures.first + OUTAGE_MIN, |warned| warned + WARNING_INTERVAL) {
            return None;
        }
        failures.warned = Some(now);
        Some(now - failures.first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_failures_are_warned_of_and_once_a_minute() {
        let warnings = |step: usize| {
            let start = Instant::now();
            let mut outage = Outage::default();
            let times = (0..100).step_by(step).map(|second| start + Duration::from_secs(second));
            times.filter_map(|now| outage.due_warning(now)).map(|duration| duration.as_secs()).collect::<Vec<_>>()
        };
        assert_eq!(warnings(2), [10, 70]);
        assert!(warnings(15).is_empty());
    }
}
