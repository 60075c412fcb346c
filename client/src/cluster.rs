//! The client's view of a cluster: connections, metadata, and calls with retries.

pub(crate) mod metadata_cache;
mod responsive;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use metadata_cache::{MetadataCache, MetadataError, MetadataSettings};
use tidelog_proto::api::grpc::{Method, Payload};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::{COORDINATOR_TOPIC, GroupId};
use tidelog_proto::ids::{BrokerId, PartitionId, TopicName};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::connection::backoff::Backoff;
use crate::connection::pool::{Connections, Pings};
use crate::metadata::Metadata;
use crate::session_thread::{SessionThread, Stall};
use crate::{BrokerError, CallError};

/// The maximum number of concurrent long polls. Without a limit, each waiting task would take a place on a connection.
const LONG_POLLS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSettings {
    pub(crate) metadata: MetadataSettings,
    pub(crate) retries_max: u32,
    pub(crate) consumers_max: u32,
    /// Whether members of groups and queues run on a thread of the client's own.
    pub(crate) has_session_thread: bool,
    pub(crate) stall_timeout: Duration,
}

/// State that a client shares with its producers, consumers and admins.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) connections: Arc<Connections>,
    pub(crate) metadata: MetadataCache,
    pub(crate) request_timeout: Duration,
    pub(crate) settings: ClusterSettings,
    pub(crate) backoff: Backoff,
    /// The bootstrap addresses that the application has configured.
    pub(crate) bootstrap: Vec<String>,
    /// Limits the concurrent long polls that wait for queue tasks to finish.
    pub(crate) long_polls: Semaphore,
    /// Has a permit for each consumer that may still be built.
    pub(crate) consumers: Arc<Semaphore>,
    /// The view for members of groups and queues, created for the first of them; `None` if they use this view.
    for_sessions: OnceLock<Option<Arc<Cluster>>>,
    /// The thread on which the connections and tasks of this view run; `None` if they run on the application's runtime.
    thread: Option<SessionThread>,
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
    /// Creates the view without contacting a broker.
    pub(crate) fn start(connections: Connections, bootstrap: Vec<String>, settings: ClusterSettings) -> Self {
        let connections = Arc::new(connections);
        Self {
            metadata: MetadataCache::start(Arc::clone(&connections), bootstrap.clone(), settings.metadata),
            connections,
            request_timeout: settings.metadata.request_timeout,
            settings,
            backoff: settings.metadata.backoff,
            bootstrap,
            long_polls: Semaphore::new(LONG_POLLS_MAX),
            consumers: Arc::new(Semaphore::new((settings.consumers_max as usize).min(Semaphore::MAX_PERMITS))),
            for_sessions: OnceLock::new(),
            thread: None,
        }
    }

    /// Returns the view for a member that talks to the leaders of `topic`. It has its own thread, connections and
    /// metadata, because a member must also follow a change of leaders while the application's runtime is blocked.
    ///
    /// Only tasks of its [`Cluster::spawn`] may make calls on that view.
    pub(crate) fn for_sessions(self: &Arc<Self>, topic: &TopicName) -> Arc<Self> {
        let Some(cluster) = self.for_sessions.get_or_init(|| self.start_for_sessions()) else {
            return Arc::clone(self);
        };
        cluster.metadata.learn_from(&self.metadata, topic);
        Arc::clone(cluster)
    }

    fn start_for_sessions(&self) -> Option<Arc<Self>> {
        if !self.settings.has_session_thread {
            return None;
        }
        let thread = SessionThread::start().inspect_err(|error| crate::events::no_session_thread(error)).ok()?;
        let entered = thread.runtime.enter();
        let cluster = Self::start(self.connections.separate(), self.bootstrap.clone(), self.settings);
        drop(entered);
        Some(Arc::new(Self { thread: Some(thread), ..cluster }))
    }

    pub(crate) const fn has_own_thread(&self) -> bool {
        self.thread.is_some()
    }

    /// Returns the runtime on which the connections of this view run.
    pub(crate) fn runtime(&self) -> Handle {
        self.thread.as_ref().map_or_else(Handle::current, |thread| thread.runtime.clone())
    }

    /// Spawns a task where the connections of this view run.
    pub(crate) fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        match &self.thread {
            Some(thread) => thread.spawn(task),
            None => tokio::spawn(task),
        }
    }

    /// Watches the caller's runtime for a member. Without a thread, the member stalls together with the application.
    pub(crate) fn watch_application(&self) -> Stall {
        self.thread.as_ref().map_or_default(|thread| thread.watch_application(self.settings.stall_timeout))
    }

    /// Returns the bootstrap addresses as text, for errors that are not about a specific broker.
    pub(crate) fn bootstrap_text(&self) -> String {
        self.bootstrap.join(",")
    }

    /// Calls a broker, with the retries and the timeout of [`Cluster::retried`].
    pub(crate) async fn call<Q: Payload, R: Send>(
        &self,
        target: Target<'_>,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R, CallError> {
        let request: Arc<dyn Payload> = Arc::new(request);
        let attempt = |tries| {
            let sent = self.send(target, tries, method.path(), Arc::clone(&request));
            async {
                let (address, response) = sent.await?;
                method.decode(response).map_err(|status| self.connections.error(&address, &status))
            }
        };
        self.retried(target, attempt).await
    }

    /// Calls a broker once. Applies no timeout. `tries` is the number of earlier tries.
    pub(crate) async fn call_once<Q: Payload, R>(
        &self,
        target: Target<'_>,
        tries: u32,
        method: Method<Q, R>,
        request: Q,
    ) -> Result<R, CallError> {
        let (address, response) = self.send(target, tries, method.path(), Arc::new(request)).await?;
        method.decode(response).map_err(|status| self.connections.error(&address, &status))
    }

    /// Like [`Cluster::call_once`], for a call that the broker may hold for `wait`.
    pub(crate) async fn poll_once<Q: Payload, R>(
        &self,
        target: Target<'_>,
        tries: u32,
        method: Method<Q, R>,
        request: Q,
        wait: Duration,
    ) -> Result<R, CallError> {
        if wait.is_zero() {
            return self.call_once(target, tries, method, request).await;
        }
        let address = self.address(target, tries).await?;
        let place = self.connections.place(&address, Pings::On)?;
        let response = Box::pin(place.channel().unary(method.path(), Arc::new(request))).await;
        response
            .and_then(|response| method.decode(response))
            .map_err(|status| self.connections.error(&address, &status))
    }

    /// Calls a broker once, and returns its address and its encoded response. The box keeps the connection's large future
    /// out of those of all callers.
    pub(crate) fn send<'a>(
        &'a self,
        target: Target<'a>,
        tries: u32,
        path: &'static str,
        request: Arc<dyn Payload>,
    ) -> BoxFuture<'a, Result<(String, Bytes), CallError>> {
        Box::pin(async move {
            let address = self.address(target, tries).await?;
            match self.connections.channel(&address)?.unary(path, request).await {
                Ok(response) => Ok((address, response)),
                Err(status) => {
                    let error = self.connections.error(&address, &status);
                    if error.is_retriable() && !matches!(error, CallError::Refused { .. }) {
                        self.metadata.responsive.lock().failed(&address, Instant::now());
                    }
                    Err(error)
                }
            }
        })
    }

    /// Runs `attempt` until it succeeds, fails with a final error, or reaches the request timeout or the retry limit.
    /// `attempt` receives the number of earlier failures. A timeout names the address of `target`.
    pub(crate) async fn retried<T, F, R>(&self, target: Target<'_>, attempt: F) -> Result<T, CallError>
    where
        F: Fn(u32) -> R,
        R: Future<Output = Result<T, CallError>>,
    {
        let deadline = Instant::now() + self.request_timeout;
        let mut failures = 0;
        let mut obstacle = None;
        let mut refusal = None;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let Ok(result) = timeout(remaining, attempt(failures)).await else {
                return Err(obstacle.unwrap_or_else(|| self.timed_out(target)));
            };
            let error = match result {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            failures += 1;
            let delay = self.backoff.delay_as_requested(error.requested_delay(failures), failures, fastrand::f64());
            let next_try = Instant::now() + delay;
            if !error.is_retriable() || failures > self.settings.retries_max || next_try >= deadline {
                return Err(with_refusal(error, refusal));
            }
            crate::events::call_retried(failures, &error);
            if matches!(error, CallError::Refused { .. }) {
                refusal = Some(error.to_string());
            }
            // A broker waits for a transaction before it refuses a call, so the deadline usually falls within a try.
            let waits = matches!(&error, CallError::Refused { error, .. }
                if error.extended_code() == Some(crate::ExtendedErrorCode::ConcurrentTransactions));
            obstacle = waits.then_some(error);
            sleep_until(next_try).await;
        }
    }

    /// Returns the error for a call to `target` that has reached the request timeout.
    fn timed_out(&self, target: Target<'_>) -> CallError {
        let known = self.metadata.current();
        let address = match target {
            Target::Any => None,
            Target::Broker(broker) => known.address(broker).map(ToString::to_string),
            Target::Leader(topic, partition) => known.route(topic, partition).map(|route| route.address.to_string()),
        };
        CallError::TimedOut { address: address.unwrap_or_else(|| self.bootstrap_text()), after: self.request_timeout }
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
    /// addresses, and among them with one that has answered. They leave out the broker that has just failed.
    fn any_address(&self, snapshot: &Metadata, tries: u32) -> String {
        let mut known: Vec<&str> = snapshot.brokers().map(|(_, address)| &**address).collect();
        if known.is_empty() {
            known = self.bootstrap.iter().map(String::as_str).collect();
        }
        let responsive = self.metadata.responsive.lock();
        let is_configured = |address: &str| self.bootstrap.iter().any(|configured| configured == address);
        known.sort_by_key(|address| (!is_configured(address), !responsive.is_preferred(address)));
        // The other brokers may be unable to serve the call, so every second rotation includes all.
        if known.len() > 1
            && (tries as usize / known.len()).is_multiple_of(2)
            && let Some(avoided) = known.iter().position(|address| responsive.is_avoided(address, Instant::now()))
        {
            known.remove(avoided);
        }
        known[tries as usize % known.len()].to_owned()
    }
}

/// Adds the refusal of an earlier try to the error of a broker that is down, because it usually says more about the cause.
/// It does not replace that error: a call whose connection has broken may have taken effect.
fn with_refusal(error: CallError, refusal: Option<String>) -> CallError {
    match (error, refusal) {
        (CallError::Unreachable { address, reason }, Some(refusal)) => {
            CallError::Unreachable { address, reason: format!("{reason}; before that, {refusal}") }
        }
        (error, _) => error,
    }
}

/// Returns the name of the topic whose leaders coordinate the groups.
pub(crate) fn coordinator_topic() -> TopicName {
    TopicName::new(COORDINATOR_TOPIC).expect("the name is valid")
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_broker_that_is_down_hides_no_refusal_of_another() {
        let (client, _script) = crate::scripted_broker_tests::start().await;
        let attempt = |failures| {
            let error = BrokerError::of_code(ErrorCode::LeaderNotAvailable, "it waits for the cluster version");
            ready(Err::<(), _>(match failures {
                0 => CallError::Refused { address: "up:7420".to_owned(), error },
                _ => CallError::Unreachable { address: "down:7420".to_owned(), reason: "no route".to_owned() },
            }))
        };
        let error = client.cluster.retried(Target::Any, attempt).await.unwrap_err();
        assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
        assert!(error.to_string().contains("it waits for the cluster version"), "{error}");
    }
}
