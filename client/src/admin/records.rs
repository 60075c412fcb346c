//! Looks up offsets and deletes records.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::v1::broker_client;
use tidelog_proto::api::{self, FieldError, IsolationLevel, v1};
use tidelog_proto::ids::{Offset, PartitionId};

use super::{Admin, AdminError, Refusal, Subject, is_final, only, topic_name, topic_ref};
use crate::BrokerError;
use crate::cluster::Target;

/// The maximum number of concurrent requests: enough to hide network latency without overloading a broker.
pub(super) const REQUESTS_MAX: usize = 16;

/// The maximum number of offset lookups in one request. Brokers accept ten times as many.
const QUERIES_MAX: usize = 1000;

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

    pub(super) fn isolation_level(self) -> v1::IsolationLevel {
        match self {
            Self::Latest(isolation) => isolation.into(),
            Self::Earliest | Self::Timestamp(_) => v1::IsolationLevel::ReadUncommitted,
        }
    }
}

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::exhaustive_structs, reason = "released, so its shape is fixed")]
pub struct ListedOffset {
    /// The offset; `None` if no record has the requested timestamp or a later one.
    pub offset: Option<Offset>,
    /// The timestamp of the record, if it was looked up by timestamp.
    pub timestamp_ms: Option<i64>,
}

impl Admin {
    /// Asks the partition's leader for an offset.
    ///
    /// # Errors
    /// If the partition does not exist, or its leader does not answer.
    pub async fn list_offset(&self, topic: &str, partition: u32, spec: OffsetSpec) -> Result<ListedOffset, AdminError> {
        self.list(topic, partition, &[spec], spec.isolation_level(), None).await?.remove(0).map(listed_offset)
    }

    /// Asks a partition's leader for several offsets, all with the same isolation level. Returns one result per lookup.
    pub(super) async fn list(
        &self,
        topic: &str,
        partition: u32,
        specs: &[OffsetSpec],
        isolation_level: v1::IsolationLevel,
        reader: Option<Offset>,
    ) -> Result<Vec<Result<v1::ListedOffset, AdminError>>, AdminError> {
        let name = topic_name(topic)?;
        let queries = specs.iter().map(|spec| v1::ListOffsetsQuery {
            topic: Some(topic_ref(&name)),
            partition,
            place: Some(spec.place()),
            reader_offset: reader.map(Offset::get),
        });
        let request = v1::ListOffsetsRequest { queries: queries.collect(), isolation_level: isolation_level.into() };
        let partition = PartitionId::new(partition);
        let subject = Subject::Partition(name.clone(), partition);
        let read = |answer: v1::ListOffsetsResponse| {
            if answer.results.len() != specs.len() {
                return Err(FieldError::Missing { field: "results" }.into());
            }
            answer.results.into_iter().map(read_listed).collect::<Result<Vec<_>, Refusal>>()
        };
        let target = Target::Leader(&name, partition);
        let results = self.about(subject.clone(), target, broker_client::LIST_OFFSETS, request, read).await?;
        let refused = |error| AdminError::Refused { subject: subject.clone(), error };
        Ok(results.into_iter().map(|listed| listed.map_err(refused)).collect())
    }

    /// Looks up many offsets by asking each partition's leader. Returns the results in the order of the queries.
    pub async fn list_offsets<T: Into<String>>(
        &self,
        queries: impl IntoIterator<Item = (T, u32, OffsetSpec)>,
    ) -> Vec<Result<ListedOffset, AdminError>> {
        let mut requests = BTreeMap::<_, (Vec<usize>, Vec<OffsetSpec>)>::new();
        for (number, (topic, partition, spec)) in queries.into_iter().enumerate() {
            let request = (topic.into(), partition, spec.isolation_level(), number / QUERIES_MAX);
            let (numbers, specs) = requests.entry(request).or_default();
            numbers.push(number);
            specs.push(spec);
        }
        let mut results = vec![None; requests.values().map(|(numbers, _)| numbers.len()).sum()];
        let requests = requests.into_iter().map(|((topic, partition, isolation, _), (numbers, specs))| async move {
            let results = match self.list(&topic, partition, &specs, isolation, None).await {
                Ok(results) => results.into_iter().map(|listed| listed.map(listed_offset)).collect(),
                Err(error) => vec![Err(error); specs.len()],
            };
            numbers.into_iter().zip(results)
        });
        let mut answers = stream::iter(requests).buffer_unordered(REQUESTS_MAX);
        while let Some(answer) = answers.next().await {
            answer.for_each(|(number, result)| results[number] = Some(result));
        }
        results.into_iter().flatten().collect()
    }

    /// Permanently deletes a partition's records below the offset `before`. Returns the new log start offset.
    ///
    /// # Errors
    /// If the partition does not exist, `before` is above the high watermark, or the leader does not answer.
    pub async fn delete_records(&self, topic: &str, partition: u32, before: Offset) -> Result<Offset, AdminError> {
        self.delete(topic, partition, v1::delete_records_partition::End::BeforeOffset(before.get())).await
    }

    /// Deletes all committed records of a partition for good. Returns the new log start offset.
    ///
    /// # Errors
    /// If the partition does not exist, or its leader does not answer.
    pub async fn delete_all_records(&self, topic: &str, partition: u32) -> Result<Offset, AdminError> {
        self.delete(topic, partition, v1::delete_records_partition::End::All(true)).await
    }

    async fn delete(
        &self,
        topic: &str,
        partition: u32,
        end: v1::delete_records_partition::End,
    ) -> Result<Offset, AdminError> {
        let name = topic_name(topic)?;
        let partitions = vec![v1::DeleteRecordsPartition { topic: Some(topic_ref(&name)), partition, end: Some(end) }];
        let request = v1::DeleteRecordsRequest { partitions };
        let partition = PartitionId::new(partition);
        let subject = Subject::Partition(name.clone(), partition);
        let read = |answer: v1::DeleteRecordsResponse| match only(answer.results)?.result {
            None => Err(FieldError::Missing { field: "results.result" }.into()),
            Some(v1::delete_records_result::Result::Error(error)) => Err((*error).into()),
            Some(v1::delete_records_result::Result::LogStartOffset(offset)) => {
                Ok(api::offset("results.log_start_offset", offset)?)
            }
        };
        self.about(subject, Target::Leader(&name, partition), admin_client::DELETE_RECORDS, request, read).await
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

fn listed_offset(listed: v1::ListedOffset) -> ListedOffset {
    ListedOffset { offset: listed.offset.map(Offset::new), timestamp_ms: listed.timestamp_ms }
}
