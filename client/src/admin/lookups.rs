//! Looks up offsets of many partitions with one call for each leader.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use tidelog_proto::api::v1::{self, broker_client};
use tidelog_proto::api::{self, FieldError, IsolationLevel};
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, TopicName};
use tokio::time::timeout;

use super::{Admin, AdminError, Refusal, Subject, is_final, topic_name, topic_ref};
use crate::BrokerError;
use crate::cluster::Target;

/// The maximum number of concurrent requests: enough to hide network latency without overloading a broker.
const REQUESTS_MAX: usize = 16;

/// The maximum number of offset lookups in one request. Brokers accept ten times as many.
const QUERIES_MAX: usize = 1000;

/// A call for many partitions gets this fraction of the request timeout, because one stuck partition holds back the
/// answers of all others.
const TIMEOUT_DIVISOR: u32 = 6;

/// An offset to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_enums, reason = "released, so its shape is fixed")]
pub enum OffsetSpec {
    /// The log start offset.
    Earliest,
    /// The offset after the last record that is readable at this isolation level.
    Latest(IsolationLevel),
    /// The first record with this or a later timestamp, in milliseconds since the Unix epoch.
    Timestamp(i64),
}

impl OffsetSpec {
    fn place(self) -> v1::list_offsets_query::Place {
        match self {
            Self::Earliest => v1::list_offsets_query::Place::Named(v1::NamedOffset::Earliest.into()),
            Self::Latest(_) => v1::list_offsets_query::Place::Named(v1::NamedOffset::Latest.into()),
            Self::Timestamp(timestamp_ms) => v1::list_offsets_query::Place::TimestampMs(timestamp_ms),
        }
    }

    fn isolation_level(self) -> v1::IsolationLevel {
        match self {
            Self::Latest(isolation) => isolation.into(),
            Self::Earliest | Self::Timestamp(_) => v1::IsolationLevel::ReadUncommitted,
        }
    }
}

/// An offset to look up in one partition.
#[derive(Clone, Debug)]
pub(crate) struct Lookup {
    topic: String,
    partition: u32,
    spec: OffsetSpec,
    /// The offset of a consumer. The answer then has the append time of the first record at or after it.
    pub(super) reader: Option<Offset>,
}

pub(super) type Listed = Result<v1::ListedOffset, AdminError>;

impl Lookup {
    pub(crate) fn new(topic: impl Into<String>, partition: u32, spec: OffsetSpec) -> Self {
        Self { topic: topic.into(), partition, spec, reader: None }
    }

    fn query(&self, topic: &TopicName) -> v1::ListOffsetsQuery {
        v1::ListOffsetsQuery {
            topic: Some(topic_ref(topic)),
            partition: self.partition,
            place: Some(self.spec.place()),
            reader_offset: self.reader.map(Offset::get),
        }
    }
}

impl Admin {
    /// Returns a result for each lookup, in their order. A partition without an answer in the call to its leader gets
    /// a call of its own, with the usual retries and errors.
    pub(super) async fn look_up(&self, lookups: &[Lookup]) -> Vec<Listed> {
        let is_one_partition =
            lookups.iter().all(|it| it.topic == lookups[0].topic && it.partition == lookups[0].partition);
        let answers = if is_one_partition { vec![None; lookups.len()] } else { self.ask_leaders(lookups).await };
        let mut results: Vec<Option<Listed>> = answers.into_iter().map(|answer| answer.map(Ok)).collect();
        let mut requests = BTreeMap::<_, Vec<usize>>::new();
        for (place, lookup) in lookups.iter().enumerate().filter(|(place, _)| results[*place].is_none()) {
            let request = (&lookup.topic, lookup.partition, lookup.spec.isolation_level(), place / QUERIES_MAX);
            requests.entry(request).or_default().push(place);
        }
        let mut calls = Vec::new();
        for places in requests.into_values() {
            calls.push(async move {
                let asked: Vec<Lookup> = places.iter().map(|place| lookups[*place].clone()).collect();
                let listed = self.ask_partition(&asked).await.unwrap_or_else(|error| vec![Err(error); asked.len()]);
                places.into_iter().zip(listed)
            });
        }
        let mut answers = stream::iter(calls).buffer_unordered(REQUESTS_MAX);
        while let Some(answer) = answers.next().await {
            answer.for_each(|(place, result)| results[place] = Some(result));
        }
        results.into_iter().flatten().collect()
    }

    /// Asks the cached leaders, and then the current leaders for what is missing. Does not wait for an election, so a
    /// lookup in an offline partition has no answer.
    pub(crate) async fn ask_leaders(&self, lookups: &[Lookup]) -> Vec<Option<v1::ListedOffset>> {
        let mut answers = vec![None; lookups.len()];
        self.ask_cached_leaders(lookups, &mut answers).await;
        let topics: BTreeSet<TopicName> = (0..lookups.len())
            .filter(|place| answers[*place].is_none())
            .filter_map(|place| topic_name(&lookups[place].topic).ok())
            .collect();
        if !topics.is_empty() && self.cluster.metadata.find_all(&Vec::from_iter(topics)).await.is_ok() {
            self.ask_cached_leaders(lookups, &mut answers).await;
        }
        answers
    }

    /// Tries once to fill in the missing answers.
    async fn ask_cached_leaders(&self, lookups: &[Lookup], answers: &mut [Option<v1::ListedOffset>]) {
        let metadata = self.cluster.metadata.current();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (place, lookup) in lookups.iter().enumerate().filter(|(place, _)| answers[*place].is_none()) {
            if let Some(topic) = metadata.topic(&lookup.topic)
                && let Some(route) = metadata.route(&topic.name, PartitionId::new(lookup.partition))
            {
                let queries = by_leader.entry((route.broker, lookup.spec.isolation_level())).or_default();
                queries.push((place, lookup.query(&topic.name)));
            }
        }
        let mut calls = Vec::new();
        for ((leader, isolation), queries) in by_leader {
            for chunk in queries.chunks(QUERIES_MAX) {
                calls.push(self.ask_leader(leader, isolation, chunk.to_vec()));
            }
        }
        let mut answered = stream::iter(calls).buffer_unordered(REQUESTS_MAX);
        while let Some(listed) = answered.next().await {
            for (place, listed) in listed {
                answers[place] = Some(listed);
            }
        }
    }

    /// Sends numbered queries to a broker once, and returns the successful answers under the same numbers.
    async fn ask_leader(
        &self,
        leader: BrokerId,
        isolation: v1::IsolationLevel,
        queries: Vec<(usize, v1::ListOffsetsQuery)>,
    ) -> Vec<(usize, v1::ListedOffset)> {
        let (places, queries): (Vec<_>, Vec<_>) = queries.into_iter().unzip();
        let request = v1::ListOffsetsRequest { queries, isolation_level: isolation.into() };
        let call = self.cluster.call_once(Target::Broker(leader), 0, broker_client::LIST_OFFSETS, request);
        match timeout(self.cluster.request_timeout / TIMEOUT_DIVISOR, call).await {
            Ok(Ok(answer)) if answer.results.len() == places.len() => {
                let results = places.into_iter().zip(answer.results);
                results.filter_map(|(place, result)| Some((place, read_listed(result).ok()?.ok()?))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Asks a leader for offsets, with retries. The lookups, at least one, have the same partition and isolation level.
    pub(super) async fn ask_partition(&self, lookups: &[Lookup]) -> Result<Vec<Listed>, AdminError> {
        let first = &lookups[0];
        let name = topic_name(&first.topic)?;
        let queries = lookups.iter().map(|lookup| lookup.query(&name)).collect();
        let request = v1::ListOffsetsRequest { queries, isolation_level: first.spec.isolation_level().into() };
        let partition = PartitionId::new(first.partition);
        let subject = Subject::Partition(name.clone(), partition);
        let read = |answer: v1::ListOffsetsResponse| {
            if answer.results.len() != lookups.len() {
                return Err(FieldError::Missing { field: "results" }.into());
            }
            answer.results.into_iter().map(read_listed).collect::<Result<Vec<_>, Refusal>>()
        };
        let target = Target::Leader(&name, partition);
        let results = self.about(subject.clone(), target, broker_client::LIST_OFFSETS, request, read).await?;
        let refused = |error| AdminError::Refused { subject: subject.clone(), error };
        Ok(results.into_iter().map(|listed| listed.map_err(refused)).collect())
    }
}

/// Parses the result of one offset lookup. Returns a retriable error in the outer `Result`, so that the whole request
/// is sent again.
fn read_listed(result: v1::ListOffsetsResult) -> Result<Result<v1::ListedOffset, BrokerError>, Refusal> {
    match result.result {
        None => Err(FieldError::Missing { field: "results.result" }.into()),
        Some(v1::list_offsets_result::Result::Error(error)) => match BrokerError::from(*error) {
            error if is_final(&error) => Ok(Err(error)),
            error => Err(Refusal::Broker(error)),
        },
        Some(v1::list_offsets_result::Result::Listed(listed)) => {
            listed.offset.map(|offset| api::offset("results.listed.offset", offset)).transpose()?;
            Ok(Ok(listed))
        }
    }
}
