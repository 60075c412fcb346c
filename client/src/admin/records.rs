//! Looks up offsets and deletes records.

use tidelog_proto::api::v1::admin_client;
use tidelog_proto::api::{self, FieldError, v1};
use tidelog_proto::ids::{Offset, PartitionId};

use super::lookups::{Lookup, OffsetSpec};
use super::{Admin, AdminError, Subject, only, topic_name, topic_ref};
use crate::cluster::Target;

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
        self.ask_partition(&[Lookup::new(topic, partition, spec)]).await?.remove(0).map(listed_offset)
    }

    /// Looks up many offsets, with one call for each leader. Returns the results in the order of the queries.
    pub async fn list_offsets<T: Into<String>>(
        &self,
        queries: impl IntoIterator<Item = (T, u32, OffsetSpec)>,
    ) -> Vec<Result<ListedOffset, AdminError>> {
        let lookups: Vec<Lookup> =
            queries.into_iter().map(|(topic, partition, spec)| Lookup::new(topic, partition, spec)).collect();
        self.look_up(&lookups).await.into_iter().map(|listed| listed.map(listed_offset)).collect()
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

fn listed_offset(listed: v1::ListedOffset) -> ListedOffset {
    ListedOffset { offset: listed.offset.map(Offset::new), timestamp_ms: listed.timestamp_ms }
}
