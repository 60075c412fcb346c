//! The client's view of a cluster: connections, metadata, and calls with retries.

use std::sync::Arc;
use std::time::Duration;

use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{COORDINATOR_TOPIC, GroupId};
use tidelog_proto::ids::{BrokerId, PartitionId, TopicName};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::{Response, Status};

use crate::connection::backoff::Backoff;
use crate::connection::pool::{Connections, Stub};
use crate::metadata::Metadata;
use crate::metadata::cache::{MetadataCache, MetadataError};
use crate::{BrokerError, CallError};

/// The maximum number of concurrent long polls. It is half the number of calls that a broker allows per connection by
/// default.
pub(crate) const LONG_POLLS_MAX: usize = 64;

/// State that a client shares with its producers, consumers and admins.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) connections: Arc<Connections>,
    pub(crate) metadata: MetadataCache,
    pub(crate) request_timeout: Duration,
    pub(crate) retries_max: u32,
    pub(crate) backoff: Backoff,
    /// The bootstrap addresses that the application has configured.
    pub(crate) bootstrap: Vec<String>,
    /// Limits the concurrent long polls that wait for queue tasks to finish. Without a limit, they could use up all
    /// calls that a connection allows, and block every other request.
    pub(crate) long_polls: Semaphore,
}

/// The broker that a call is sent to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// Any broker that answers.
    Any,
    Broker(BrokerId),
    /// The leader of this partition.
    Leader(&'a TopicName, PartitionId),
}

impl Cluster {
    /// Returns the bootstrap addresses as text, for errors that are not about a specific broker.
    pub(crate) fn bootstrap_text(&self) -> String {
        self.bootstrap.join(",")
    }

    /// Calls a broker once. Applies no timeout. `tries` is the number of earlier tries.
    pub(crate) async fn call_once<S: Stub, Q, T>(
        &self,
        target: Target<'_>,
        tries: u32,
        call: &impl AsyncFn(&mut S, Q) -> Result<Response<T>, Status>,
        request: Q,
    ) -> Result<T, CallError> {
        let address = self.address(target, tries).await?;
        let mut stub = S::on(self.connections.channel(&address)?);
        let answer = call(&mut stub, request).await;
        answer.map(Response::into_inner).map_err(|status| self.connections.error(&address, &status))
    }

    /// Runs `attempt` until it succeeds, fails with a final error, or reaches the request timeout or the retry limit.
    /// `attempt` receives the number of earlier failures.
    pub(crate) async fn retried<T, F, R>(&self, attempt: F) -> Result<T, CallError>
    where
        F: Fn(u32) -> R,
        R: Future<Output = Result<T, CallError>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        let mut failures = 0;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let Ok(result) = timeout(remaining, attempt(failures)).await else {
                return Err(CallError::TimedOut { address: self.bootstrap_text(), after: self.request_timeout });
            };
            let error = match result {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            failures += 1;
            let delay = self.backoff.delay_as_requested(error.requested_delay(failures), failures, fastrand::f64());
            let next_try = Instant::now() + delay;
            if !error.is_retriable() || failures > self.retries_max || next_try >= deadline {
                return Err(error);
            }
            sleep_until(next_try).await;
        }
    }

    /// Returns the partition whose leader is the coordinator of `group`.
    pub(crate) async fn coordinator(&self, group: &GroupId) -> Result<(TopicName, PartitionId), CallError> {
        let topic = coordinator_topic();
        let found = self.metadata.topic(&topic, Instant::now() + self.request_timeout).await;
        let known = found.map_err(|error| match error {
            MetadataError::Call(error) => error,
            MetadataError::Topic(error) => CallError::Refused { address: self.bootstrap_text(), error },
        })?;
        Ok((topic, group.coordinator(known.partition_count())))
    }

    /// Returns the address of a target. For [`Target::Any`], each try selects another broker.
    async fn address(&self, target: Target<'_>, tries: u32) -> Result<String, CallError> {
        match target {
            Target::Any => {
                if tries > 0 {
                    // If the refresh fails, the old metadata may still be valid.
                    let _ = self.metadata.refresh(Vec::new()).await;
                }
                Ok(self.any_address(&self.metadata.current(), tries))
            }
            Target::Broker(broker) => {
                let is_known = self.metadata.current().address(broker).is_some();
                let refreshed =
                    if is_known && tries == 0 { None } else { Some(self.metadata.refresh(Vec::new()).await) };
                let snapshot = self.metadata.current();
                // If the refresh has failed, the old address may still work.
                let failed = refreshed.and_then(Result::err);
                let unknown = || failed.unwrap_or_else(|| self.unknown_broker(&snapshot, broker));
                snapshot.address(broker).map(ToString::to_string).ok_or_else(unknown)
            }
            Target::Leader(topic, partition) => {
                let errors = match self.metadata.current().route(topic, partition) {
                    _ if tries > 0 => self.metadata.refresh(vec![topic.clone()]).await?,
                    None => self.metadata.find(topic.clone()).await?,
                    Some(route) => return Ok(route.address.to_string()),
                };
                self.check_known(topic, partition, errors.get(topic))?;
                let route = self.metadata.current().route(topic, partition);
                route.map(|route| route.address.to_string()).ok_or(CallError::NoLeader)
            }
        }
    }

    /// Returns the error for a broker that is not in the cluster.
    fn unknown_broker(&self, snapshot: &Metadata, broker: BrokerId) -> CallError {
        let known: Vec<String> = snapshot.brokers().map(|(id, _)| id.to_string()).collect();
        let message = format!("broker {broker} is not in the cluster, which has brokers {}", known.join(", "));
        let error = BrokerError::of_code(ErrorCode::InvalidRequest, message);
        CallError::Refused { address: self.bootstrap_text(), error }
    }

    /// Checks that a partition exists after a metadata refresh. `error` is the error that the refresh reported for the
    /// topic, if any.
    fn check_known(
        &self,
        topic: &TopicName,
        partition: PartitionId,
        error: Option<&BrokerError>,
    ) -> Result<(), CallError> {
        let snapshot = self.metadata.current();
        let count = snapshot.topic(topic.as_str()).map_or(0, |topic| topic.partitions.len());
        if (partition.get() as usize) < count {
            return Ok(());
        }
        let missing = || BrokerError::unknown_partition(topic, partition, count);
        let error = error.cloned().unwrap_or_else(missing);
        Err(CallError::Refused { address: self.bootstrap_text(), error })
    }

    /// Returns the address of some broker. Successive tries rotate through the brokers, starting with the bootstrap
    /// addresses.
    fn any_address(&self, snapshot: &Metadata, tries: u32) -> String {
        let mut known: Vec<&str> = snapshot.brokers().map(|(_, address)| &**address).collect();
        known.sort_by_key(|address| self.bootstrap.iter().all(|configured| configured != address));
        if known.is_empty() {
            known = self.bootstrap.iter().map(String::as_str).collect();
        }
        known[tries as usize % known.len()].to_owned()
    }
}

/// Returns the name of the topic whose leaders coordinate the groups.
pub(crate) fn coordinator_topic() -> TopicName {
    TopicName::new(COORDINATOR_TOPIC).expect("the name is valid")
}
