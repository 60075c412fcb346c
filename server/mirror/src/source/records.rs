//! Fetches committed records, and the bounds of logs.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tidelog_kafka::codec::{fetch, list_offsets};
use tidelog_proto::ids::Offset;

use super::error::{SourceError, check};
use super::layout::SourcePartition;
use super::{ITEMS_MAX, Source};

const READ_COMMITTED: i8 = 1;

/// The most bytes of one partition in a response. Only the first batch of a response may be larger.
pub(crate) const PARTITION_BYTES: i32 = 2 * 1024 * 1024;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Bound {
    Start = -2,
    /// The high watermark.
    End = -1,
}

#[derive(Debug)]
pub(crate) struct Fetched {
    /// The answer for each partition of the request, in its order. A throttled response has none.
    pub(crate) partitions: Vec<Option<fetch::PartitionData>>,
    /// How long the source's quota wants the next request to wait.
    pub(crate) throttle: Duration,
}

/// Converts an offset of a response; `None` for -1.
pub(crate) fn offset(number: i64) -> Option<Offset> {
    u64::try_from(number).ok().map(Offset::new)
}

impl Source {
    /// Fetches from one leader. The source fills the response in the order of `positions`, so the last ones may get
    /// nothing.
    pub(crate) async fn fetch(
        &mut self,
        address: &str,
        positions: &[(&SourcePartition, Offset)],
        max_bytes: i32,
        max_wait_ms: i32,
    ) -> Result<Fetched, SourceError> {
        let asked = |(wanted, position): &(&SourcePartition, Offset)| fetch::FetchPartition {
            partition: wanted.partition,
            current_leader_epoch: wanted.leader_epoch,
            fetch_offset: position.get().cast_signed(),
            partition_max_bytes: PARTITION_BYTES,
            ..Default::default()
        };
        let topics = positions.chunk_by(|one, next| one.0.topic_id == next.0.topic_id).map(|run| fetch::FetchTopic {
            topic: run[0].0.topic.to_string(),
            topic_id: run[0].0.topic_id.get(),
            partitions: run.iter().map(asked).collect(),
        });
        let request = fetch::Request {
            max_wait_ms,
            min_bytes: 1,
            max_bytes,
            isolation_level: READ_COMMITTED,
            topics: topics.collect(),
            ..Default::default()
        };

        let response = self.call(address, &request, 13).await?;
        check("read", response.error_code)?;

        // Before version 13, a response has the names of its topics instead of their IDs.
        let ids: HashMap<_, _> = request.topics.iter().map(|topic| (topic.topic.as_str(), topic.topic_id)).collect();
        let mut answers = HashMap::new();
        for topic in response.responses {
            let id = ids.get(topic.topic.as_str()).copied().unwrap_or(topic.topic_id);
            answers.extend(topic.partitions.into_iter().map(|answer| ((id, answer.partition_index), answer)));
        }
        Ok(Fetched {
            partitions: positions
                .iter()
                .map(|(wanted, _)| answers.remove(&(wanted.topic_id.get(), wanted.partition)))
                .collect(),
            throttle: Duration::from_millis(response.throttle_time_ms.clamp(0, 60_000).unsigned_abs().into()),
        })
    }

    /// Returns the start or the end of each partition, in their order. All must belong to one topic.
    pub(crate) async fn bounds(
        &mut self,
        partitions: &[SourcePartition],
        bound: Bound,
    ) -> Result<Vec<Offset>, SourceError> {
        let action = "list offsets";
        let mut by_leader = BTreeMap::<&str, Vec<&SourcePartition>>::new();
        for wanted in partitions {
            by_leader.entry(&wanted.address).or_default().push(wanted);
        }

        let mut found = BTreeMap::new();
        for (address, led) in by_leader {
            for led in led.chunks(ITEMS_MAX) {
                let partitions = led.iter().map(|wanted| list_offsets::ListOffsetsPartition {
                    partition_index: wanted.partition,
                    current_leader_epoch: wanted.leader_epoch,
                    timestamp: bound as i64,
                });
                let topic =
                    list_offsets::ListOffsetsTopic { name: led[0].topic.to_string(), partitions: partitions.collect() };
                let request = list_offsets::Request { replica_id: -1, isolation_level: 0, topics: vec![topic] };
                for answer in self.call(address, &request, 6).await?.topics.into_iter().flat_map(|it| it.partitions) {
                    check(action, answer.error_code)?;
                    found.extend(offset(answer.offset).map(|offset| (answer.partition_index, offset)));
                }
            }
        }
        partitions
            .iter()
            .map(|wanted| found.remove(&wanted.partition).ok_or(SourceError::Refused { action, code: 78 }))
            .collect()
    }

    pub(crate) async fn bound(&mut self, wanted: &SourcePartition, bound: Bound) -> Result<Offset, SourceError> {
        Ok(self.bounds(std::slice::from_ref(wanted), bound).await?[0])
    }
}
