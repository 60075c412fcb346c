//! Counts, lists and changes the records of a queue without locking them, at the leaders of its partitions.

use std::collections::BTreeMap;

use tidelog_broker::access::permission::{DescribeGroup, Permission, ReadGroup, SeekGroup};
use tidelog_broker::access::permit::Permit;
use tidelog_client::{ErrorCode, TaskId};
use tidelog_link::Needs;
use tidelog_proto::api::grpc::Method;
use tidelog_proto::api::v1::{self, queues_client};
use tidelog_proto::group::GroupId;
use tokio::time::timeout;

use super::{CALL_TIMEOUT, Cluster, Retries, check_partition, no_leader, partitions};
use crate::failure::{Failure, Result, unavailable};

impl Cluster {
    /// Returns the counts of all partitions. Fails if a partition has no leader, because callers would take its missing
    /// counts for zero.
    pub(crate) async fn count(&self, permit: &Permit<DescribeGroup>) -> Result<Vec<v1::QueuePartition>> {
        let retries = Retries::new();
        let mut counted = BTreeMap::new();
        loop {
            let (queue, topic) = self.queue(permit).await?;
            let Some(partition) = partitions(&topic).find(|partition| !counted.contains_key(partition)) else {
                return Ok(counted.into_values().collect());
            };
            let ask = async {
                let request = v1::DescribeQueueRequest { name: queue.name.to_string() };
                let call = self.client.ask(self.leader(&topic, partition)?, queues_client::DESCRIBE_QUEUE, request);
                counted.extend(timeout(CALL_TIMEOUT, call).await??.partitions.into_iter().map(|it| (it.partition, it)));
                if counted.contains_key(&partition) { Ok(()) } else { Err(no_leader(&topic, partition)) }
            };
            if let Err(failure) = ask.await {
                retries.after(of_leader(failure)).await?;
            }
        }
    }

    pub(crate) async fn list_records(
        &self,
        permit: &Permit<ReadGroup>,
        request: v1::ListRecordsRequest,
    ) -> Result<v1::ListRecordsResponse> {
        self.call_leader(permit, request.partition, || queues_client::LIST_RECORDS, request).await
    }

    /// Cancels a task. Returns whether that has changed it.
    pub(crate) async fn cancel(&self, permit: &Permit<SeekGroup>, task: &TaskId) -> Result<bool> {
        let request = v1::ChangeRecordsRequest {
            queue: task.queue.clone(),
            partition: task.partition,
            offsets: vec![task.offset],
            action: v1::RecordAction::Cancel.into(),
            follow_duplicates: true,
        };
        let answer = self.call_leader(permit, task.partition, || queues_client::CHANGE_RECORDS, request).await;
        Ok(!answer.map_err(Failure::of_change)?.changed.is_empty())
    }

    pub(crate) async fn seek(&self, permit: &Permit<SeekGroup>, partition: u32, offset: u64) -> Result<()> {
        let request = v1::SeekQueueRequest { queue: permit.target().to_string(), partition, offset };
        let answer = self.call_leader(permit, partition, || queues_client::SEEK_QUEUE, request).await;
        answer.map(drop).map_err(Failure::of_change)
    }

    /// Repeats a call until the leader of a partition answers it. `method` is a function, because each try consumes a
    /// [`Method`].
    async fn call_leader<P: Permission<Target = GroupId>, Q: Needs<P> + Clone, R>(
        &self,
        permit: &Permit<P>,
        partition: u32,
        method: fn() -> Method<Q, R>,
        request: Q,
    ) -> Result<R> {
        let retries = Retries::new();
        loop {
            let (_, topic) = self.queue(permit).await?;
            check_partition(&topic, Some(partition))?;
            let call = async {
                let leader = self.leader(&topic, partition)?;
                Ok(timeout(CALL_TIMEOUT, self.client.call(permit, leader, method(), request.clone())).await??)
            };
            let failure = match call.await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            retries.after(of_leader(failure)).await?;
        }
    }
}

/// Makes a leader's "no such queue" retriable. This broker has found the queue, so the leader's metadata is behind.
fn of_leader(failure: Failure) -> Failure {
    if failure.code == ErrorCode::GroupIdNotFound { unavailable(failure.message) } else { failure }
}
