//! Finds out why a consumer gets no records: a deleted topic, an outage, or added partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::api::Position;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::{PartitionId, TopicName};
use tokio::time::{sleep, timeout};

use super::partition::{Assignment, Phase};
use super::standstill::Standstills;
use crate::BrokerError;
use crate::cluster::Cluster;
use crate::consumer::shared::{ConsumerShared, wake_reader};
use crate::events::{self, Outage, Reminder};
use crate::metadata::Errors;

/// The time between two checks. A check of a consumer that reads all its listed partitions calls no broker.
const CHECK_INTERVAL: Duration = Duration::from_millis(2500);

/// How long a check waits for metadata. Silent brokers must not delay the warning about them.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The topics that a consumer reads as a whole.
#[derive(Debug, Default)]
pub(crate) struct WholeTopics {
    /// The topics whose added partitions are assigned.
    pub(crate) followed: Vec<TopicName>,
    /// The topics whose added partitions are only reported.
    pub(crate) fixed: Vec<TopicName>,
    /// The topics that a group member has named. The group assigns their partitions.
    pub(crate) subscribed: Vec<TopicName>,
    /// The name of that group.
    pub(crate) group: Option<String>,
}

/// Checks a consumer at intervals.
pub(crate) struct Monitor {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) shared: Arc<ConsumerShared>,
    pub(crate) topics: WholeTopics,
}

impl Monitor {
    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut outage = Outage::default();
        let mut stopped = Reminder::default();
        let mut standstills = Standstills::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            self.report_stopped(&mut stopped);
            self.report_standstill(&mut standstills);
            let topics = self.to_look_up();
            if let Ok(Ok(errors)) = timeout(LOOKUP_TIMEOUT, self.cluster.metadata.find_all(&topics)).await {
                self.report_missing(&topics, &errors);
                self.check_partition_counts();
            }
            let unavailable = self.shared.state.lock().unavailable();
            let fault = self.shared.state.lock().read_fault();
            match unavailable.map(|state| fault.map_or_else(|| state.to_string(), |fault| fault.message)) {
                Some(cause) => outage.note_failure("consumer", &cause),
                None => outage.end("consumer"),
            }
        }
    }

    /// Warns of partitions that an error has stopped while the consumer continues.
    fn report_stopped(&self, reminder: &mut Reminder) {
        let state = self.shared.state.lock();
        let mut errors = state.fetcher.assignments().iter().filter_map(Assignment::stopped_by);
        let first = errors.next().filter(|_| !state.fetcher.is_finished()).cloned();
        let count = errors.count() + 1;
        drop(state);
        match first {
            Some(error) if reminder.is_due() => events::partitions_stopped(count, &error),
            Some(_) => {}
            None => *reminder = Reminder::default(),
        }
    }

    fn report_standstill(&self, standstills: &mut Standstills) {
        let state = self.shared.state.lock();
        let found =
            standstills.check(state.fetcher.assignments(), self.shared.now(), self.cluster.settings.stall_timeout);
        drop(state);
        if let Some(standstill) = found {
            standstill.warn();
        }
    }

    /// Returns the topics that may have changed without the consumer's notice.
    fn to_look_up(&self) -> Vec<TopicName> {
        let state = self.shared.state.lock();
        let assignments = state.fetcher.assignments();
        let assigned: BTreeSet<&TopicName> =
            assignments.iter().filter(|it| it.phase != Phase::Revoked).map(|it| &*it.topic).collect();
        let mut topics: BTreeSet<&TopicName> = self.topics.followed.iter().chain(&self.topics.fixed).collect();
        topics.extend(self.topics.subscribed.iter().filter(|topic| !assigned.contains(topic)));
        topics.extend(assignments.iter().filter(|it| it.is_failing()).map(|it| &*it.topic));
        topics.into_iter().cloned().collect()
    }

    /// Fails the bounded reads of missing topics, and warns once if the consumer keeps waiting for such a topic.
    fn report_missing(&self, topics: &[TopicName], errors: &Errors) {
        let metadata = self.cluster.metadata.current();
        let mut state = self.shared.state.lock();
        let reported = std::mem::take(&mut state.missing_topics);
        let mut warnings = Vec::new();
        // The cache keeps a topic if the error is from a broker whose metadata is behind.
        for topic in topics.iter().filter(|topic| metadata.topic(topic.as_str()).is_none()) {
            let Some(error) = errors.get(topic) else { continue };
            if let Some(code @ ErrorCode::UnknownTopicOrPartition) = error.code {
                let deleted = BrokerError::of_code(code, "the topic was deleted before the read reached its end");
                state.fetcher.fail_bounded(topic, &deleted);
            } else if error.is_retriable() {
                continue;
            } else {
                state.fetcher.fail_bounded(topic, error);
            }
            state.missing_topics.push(topic.clone());
            let is_tailed = state.fetcher.assignments().iter().any(|it| *it.topic == *topic && it.end.is_none());
            if (is_tailed || state.fetcher.is_member) && !reported.contains(topic) {
                warnings.push((topic, error));
            }
        }
        wake_reader(state);
        for (topic, error) in warnings {
            match &self.topics.group {
                Some(group) => events::subscribed_topic_unavailable(group, topic, error),
                None => events::assigned_topic_unavailable(topic, error),
            }
        }
    }

    /// Assigns or reports the partitions that topics have gained.
    fn check_partition_counts(&self) {
        let metadata = self.cluster.metadata.current();
        for name in self.topics.followed.iter().chain(&self.topics.fixed) {
            let Some(topic) = metadata.topic(name.as_str()) else { continue };
            let mut state = self.shared.state.lock();
            let assigned = || state.fetcher.assignments().iter().filter(|it| *it.topic == *name);
            let is_recreated = assigned().any(|it| it.topic_id.is_some_and(|id| id != topic.id));
            if is_recreated || assigned().count() >= topic.partitions.len() {
                continue;
            }
            if self.topics.followed.contains(name) {
                drop(state);
                assign_added(&self.shared, name, topic.partitions.len());
            } else if !state.grown_topics.contains(name) {
                state.grown_topics.push(name.clone());
                drop(state);
                events::partitions_unread(name, topic.partition_count());
            }
        }
    }
}

/// Assigns the partitions that a whole topic has gained, from their first record.
pub(crate) fn assign_added(shared: &ConsumerShared, topic: &TopicName, partition_count: usize) {
    let fetcher = &mut shared.state.lock().fetcher;
    let assigned = fetcher.assignments().iter().filter(|it| *it.topic == *topic).count();
    for partition in (0..).take(partition_count).skip(assigned) {
        fetcher.assign(Assignment::new(Arc::new(topic.clone()), PartitionId::new(partition), Position::Earliest, None));
        shared.wake.notify_one();
    }
}
