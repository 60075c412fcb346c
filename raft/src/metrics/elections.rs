//! The elections won by replicas on this broker.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tidelog_log::LogIdentity;
use tidelog_log::environment::Environment;
use tidelog_proto::ids::LeaderEpoch;

/// The number of elections to keep.
const NEWEST_MAX: usize = 64;

/// An election won by a replica on this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Election {
    /// The group.
    pub group: LogIdentity,
    /// The leader epoch that the election started.
    pub epoch: LeaderEpoch,
    /// When the replica started to lead: milliseconds since the Unix epoch, by the broker's clock.
    pub time_ms: i64,
}

/// The history of elections won by replicas on this broker. Clones share the same history.
#[derive(Clone, Debug, Default)]
pub struct Elections {
    /// The number of elections won since the broker started.
    pub won: Counter,
    newest: Arc<Mutex<VecDeque<Election>>>,
}

impl Elections {
    /// Returns a callback to run whenever this broker's replica of the group wins an election.
    pub(crate) fn of(
        &self,
        group: LogIdentity,
        environment: &Arc<dyn Environment>,
    ) -> impl Fn(LeaderEpoch) + Send + use<> {
        let elections = self.clone();
        let environment = Arc::clone(environment);
        move |epoch| elections.note(Election { group, epoch, time_ms: environment.now_ms() })
    }

    fn note(&self, election: Election) {
        self.won.inc();
        tracing::debug!(group = %election.group, epoch = %election.epoch, "leader elected");
        let mut newest = self.newest.lock();
        newest.truncate(NEWEST_MAX - 1);
        newest.push_front(election);
    }

    /// Returns the newest 64 elections, newest first.
    #[must_use]
    pub fn newest(&self) -> Vec<Election> {
        self.newest.lock().iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use tidelog_log::LogIdentity;
    use tidelog_proto::ids::{LeaderEpoch, PartitionId, TopicId};

    use super::{Election, Elections, NEWEST_MAX};

    #[test]
    fn counts_all_elections_and_keeps_the_newest() {
        let (elections, count) = (Elections::default(), u32::try_from(NEWEST_MAX).unwrap() + 3);
        for epoch in 1..=count {
            let group = LogIdentity { topic_id: TopicId::new([7; 16]), partition: PartitionId::new(0) };
            elections.note(Election { group, epoch: LeaderEpoch::new(epoch), time_ms: 0 });
        }
        let newest: Vec<u32> = elections.newest().iter().map(|election| election.epoch.get()).collect();
        assert_eq!(elections.won.get(), u64::from(count));
        assert_eq!(newest, (4..=count).rev().collect::<Vec<_>>());
    }
}
