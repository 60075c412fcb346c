//! Keeps the metadata up to date. A single task runs all refreshes, and merges concurrent requests into one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_proto::api::v1::broker_client::METADATA;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::COORDINATOR_TOPIC;
use tidelog_proto::ids::{PartitionId, TopicName};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::responsive::Responsive;
use crate::connection::backoff::Backoff;
use crate::connection::pool::Connections;
use crate::metadata::{Errors, Metadata, Topic};
use crate::security::credentials::LOGIN_TIMEOUT;
use crate::{BrokerError, CallError, Leader};

/// How many refresh requests can be queued. If the queue is full, a caller that needs the result waits for room. Other
/// requests are dropped, because a refresh is coming anyway.
const REQUESTS_MAX: usize = 256;

/// The minimum interval between two refreshes, so that many simultaneous failures cause only one refresh. The first
/// lookup of a topic is exempt.
pub(crate) const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// How long to wait for one broker's answer before trying the next broker. It can be short because brokers answer from
/// memory, and it keeps a hung broker from delaying the refresh.
const BROKER_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The longest wait for a metadata response if the broker may first have to create the topic and wait for leader
/// elections.
const CREATION_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// How long the client keeps looking up an unknown topic before reporting it as missing. A new topic reaches all
/// brokers well within this time.
const UNKNOWN_TOPIC_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 5_000 });

/// From this number of cached topics on, the client looks for deleted ones whenever the number has doubled.
const SWEEP_TOPICS_MIN: usize = 64;

/// The most topics in one request of a sweep, well below the brokers' limit.
const SWEEP_REQUEST_TOPICS_MAX: usize = 1000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct MetadataSettings {
    pub(crate) request_timeout: Duration,
    pub(crate) backoff: Backoff,
    /// The age at which metadata is refreshed even without an error.
    pub(crate) age_max: Duration,
    pub(crate) allow_auto_create_topics: bool,
}

/// The reason why a topic's metadata is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MetadataError {
    Call(CallError),
    Topic(BrokerError),
}

/// One refresh request, or several merged into one.
#[derive(Default)]
struct RefreshRequest {
    topics: Vec<TopicName>,
    may_create: bool,
    /// Whether unknown topics are looked up at once, ignoring [`REFRESH_INTERVAL_MIN`].
    is_urgent: bool,
    /// The address of the broker to ask first.
    preferred: Option<Arc<str>>,
    /// The callers that wait for the result; empty for a refresh in the background.
    replies: Vec<oneshot::Sender<Result<Arc<Errors>, CallError>>>,
}

/// A handle to the current metadata snapshot and to the task that refreshes it. The task ends when the last handle is
/// dropped.
#[derive(Clone, Debug)]
pub(crate) struct MetadataCache {
    snapshot: Arc<watch::Sender<Arc<Metadata>>>,
    requests: mpsc::Sender<RefreshRequest>,
    backoff: Backoff,
    /// Shared with the task, because both refreshes and other calls show which brokers answer.
    pub(super) responsive: Arc<Mutex<Responsive>>,
}

impl MetadataCache {
    pub(crate) fn start(connections: Arc<Connections>, bootstrap: Vec<String>, settings: MetadataSettings) -> Self {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        let snapshot = Arc::new(watch::Sender::new(Arc::new(Metadata::default())));
        let responsive = Arc::default();
        let task = RefreshTask {
            connections,
            bootstrap,
            settings,
            snapshot: Arc::clone(&snapshot),
            requests: receiver,
            last_refresh: None,
            has_failed: false,
            last_sweep: Instant::now(),
            sweep_topics: SWEEP_TOPICS_MIN,
            responsive: Arc::clone(&responsive),
        };
        tokio::spawn(task.run());
        Self { snapshot, requests, backoff: settings.backoff, responsive }
    }

    /// Returns the current snapshot.
    pub(crate) fn current(&self) -> Arc<Metadata> {
        Arc::clone(&self.snapshot.borrow())
    }

    pub(crate) fn known_topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.snapshot.borrow().topic(name).cloned()
    }

    /// Returns a receiver that is notified of every new snapshot.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<Metadata>> {
        self.snapshot.subscribe()
    }

    /// Requests a refresh without waiting for it.
    pub(crate) fn refresh_soon(&self, topics: Vec<TopicName>) {
        self.hint(topics, false);
    }

    /// Requests a refresh without waiting for it. If `is_urgent`, unknown topics are looked up at once, ignoring the
    /// minimum interval between refreshes.
    pub(crate) fn hint(&self, topics: Vec<TopicName>, is_urgent: bool) {
        // The error can be ignored: a full queue means that a refresh is coming anyway, and a closed queue means that
        // the client is closed.
        let _ = self.requests.try_send(RefreshRequest { topics, is_urgent, ..RefreshRequest::default() });
    }

    /// Requests a refresh without waiting for it. The broker at `preferred` is asked first.
    pub(crate) fn refresh_soon_from(&self, topic: TopicName, preferred: Option<Arc<str>>) {
        // The error can be ignored: a full queue means that a refresh is coming anyway, and a closed queue means that
        // the client is closed.
        let _ = self.requests.try_send(RefreshRequest { topics: vec![topic], preferred, ..RefreshRequest::default() });
    }

    /// Updates the cached leader of a partition from the leader hint in a broker's error.
    pub(crate) fn take_hint(&self, topic: &TopicName, partition: PartitionId, leader: &Leader) {
        change(&self.snapshot, |snapshot| snapshot.with_leader(topic, partition, leader));
    }

    /// Takes over what another cache of the same client knows of the brokers and of one topic.
    pub(crate) fn learn_from(&self, other: &Self, topic: &TopicName) {
        let other = other.current();
        change(&self.snapshot, |snapshot| Some(snapshot.with_knowledge_of(&other, topic)).filter(|it| it != snapshot));
    }

    /// Refreshes the metadata of these topics and of the brokers.
    pub(crate) async fn refresh(&self, topics: Vec<TopicName>) -> Result<Arc<Errors>, CallError> {
        self.request(topics, false, false).await
    }

    /// Refreshes the metadata of one topic, like [`Self::refresh`]. If the topic is not cached, skips the minimum
    /// interval between refreshes.
    pub(crate) async fn find(&self, topic: TopicName) -> Result<Arc<Errors>, CallError> {
        self.request(vec![topic], false, true).await
    }

    /// Like [`Self::find`], for any number of topics.
    pub(crate) async fn find_all(&self, topics: &[TopicName]) -> Result<Errors, CallError> {
        let mut errors = Errors::new();
        for chunk in topics.chunks(SWEEP_REQUEST_TOPICS_MAX) {
            errors.extend(Arc::unwrap_or_clone(self.request(chunk.to_vec(), false, true).await?));
        }
        Ok(errors)
    }

    async fn request(
        &self,
        topics: Vec<TopicName>,
        may_create: bool,
        is_urgent: bool,
    ) -> Result<Arc<Errors>, CallError> {
        let (reply, answer) = oneshot::channel();
        let request = RefreshRequest { topics, may_create, is_urgent, preferred: None, replies: vec![reply] };
        self.requests.send(request).await.map_err(|_| CallError::Closed)?;
        answer.await.unwrap_or(Err(CallError::Closed))
    }

    /// Returns the metadata of a topic, retrying until `deadline`. The broker may create a missing topic. If the topic
    /// is still unknown after [`UNKNOWN_TOPIC_TIMEOUT`], the lookup fails early.
    pub(crate) async fn topic(&self, name: &TopicName, deadline: Instant) -> Result<Arc<Topic>, MetadataError> {
        self.look_up(name, true, deadline).await
    }

    /// Like [`MetadataCache::topic`], but creates the topic only if `may_create`.
    pub(crate) async fn look_up(
        &self,
        name: &TopicName,
        may_create: bool,
        deadline: Instant,
    ) -> Result<Arc<Topic>, MetadataError> {
        let mut failures = 0;
        let missing_at = deadline.min(Instant::now() + UNKNOWN_TOPIC_TIMEOUT);
        loop {
            if let Some(topic) = self.known_topic(name.as_str()) {
                return Ok(topic);
            }
            let error = match self.request(vec![name.clone()], may_create, failures == 0).await {
                Ok(errors) => match errors.get(name) {
                    None => continue,
                    Some(error) => MetadataError::Topic(error.clone()),
                },
                Err(error) => MetadataError::Call(error),
            };
            failures += 1;
            let next_try = Instant::now() + self.backoff.random_delay(failures);
            // `__coordinator` never counts as missing, because the brokers create it as soon as they have a quorum.
            let is_missing = error.is_unknown_topic() && name.as_str() != COORDINATOR_TOPIC;
            let deadline = if is_missing { missing_at } else { deadline };
            if !error.is_retriable() || next_try >= deadline {
                return Err(error);
            }
            sleep_until(next_try).await;
        }
    }
}

impl MetadataError {
    fn is_unknown_topic(&self) -> bool {
        matches!(self, Self::Topic(error) if error.code == Some(ErrorCode::UnknownTopicOrPartition))
    }

    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            Self::Call(error) => error.is_retriable(),
            Self::Topic(error) => error.is_retriable(),
        }
    }
}

/// The task that refreshes the metadata.
struct RefreshTask {
    connections: Arc<Connections>,
    bootstrap: Vec<String>,
    settings: MetadataSettings,
    snapshot: Arc<watch::Sender<Arc<Metadata>>>,
    requests: mpsc::Receiver<RefreshRequest>,
    /// When the last refresh ended; `None` before the first.
    last_refresh: Option<Instant>,
    /// Whether no broker has answered the last refresh.
    has_failed: bool,
    /// When all cached topics were last refreshed.
    last_sweep: Instant,
    /// The number of cached topics at which the next sweep starts early.
    sweep_topics: usize,
    responsive: Arc<Mutex<Responsive>>,
}

impl RefreshTask {
    async fn run(mut self) {
        loop {
            let due = self.sweep_due();
            let mut combined = RefreshRequest::default();
            tokio::select! {
                request = self.requests.recv() => match request {
                    None => return,
                    Some(request) => self.add(request, &mut combined),
                },
                () = sleep_until(due) => {
                    self.sweep().await;
                    continue;
                }
            }
            let not_before = self.last_refresh.map(|last_refresh| last_refresh + REFRESH_INTERVAL_MIN);
            while let Some(not_before) = not_before.filter(|_| !combined.is_urgent) {
                tokio::select! {
                    request = self.requests.recv() => match request {
                        None => return,
                        Some(request) => self.add(request, &mut combined),
                    },
                    () = sleep_until(not_before) => break,
                }
            }
            while let Ok(request) = self.requests.try_recv() {
                self.add(request, &mut combined);
            }
            let result = self.refresh(&combined).await;
            self.last_refresh = Some(Instant::now());
            self.has_failed = result.is_err();
            for reply in combined.replies {
                // The caller may have stopped waiting.
                let _ = reply.send(result.clone());
            }
        }
    }

    /// Returns when all cached topics must be refreshed. Refreshes of single topics do not put that off.
    fn sweep_due(&self) -> Instant {
        let has_grown = self.snapshot.borrow().topic_names().count() >= self.sweep_topics;
        self.last_sweep + if has_grown { REFRESH_INTERVAL_MIN } else { self.settings.age_max.max(REFRESH_INTERVAL_MIN) }
    }

    /// Refreshes the brokers and all cached topics, which removes the deleted ones. It is merged with no other request,
    /// because that one might create them again.
    async fn sweep(&mut self) {
        let mut remaining: Vec<TopicName> = self.snapshot.borrow().topic_names().cloned().collect();
        loop {
            let topics = remaining.split_off(remaining.len().saturating_sub(SWEEP_REQUEST_TOPICS_MAX));
            if self.refresh(&RefreshRequest { topics, ..RefreshRequest::default() }).await.is_err()
                || remaining.is_empty()
            {
                break;
            }
        }
        self.last_sweep = Instant::now();
        self.sweep_topics = SWEEP_TOPICS_MIN.max(2 * self.snapshot.borrow().topic_names().count());
    }

    /// Merges `request` into `combined`, so that one refresh serves both.
    fn add(&self, request: RefreshRequest, combined: &mut RefreshRequest) {
        let snapshot = self.snapshot.borrow();
        combined.is_urgent |=
            request.is_urgent && request.topics.iter().any(|name| snapshot.topic(name.as_str()).is_none());
        combined.topics.extend(request.topics);
        combined.may_create |= request.may_create;
        combined.preferred = request.preferred.or(combined.preferred.take());
        combined.replies.extend(request.replies);
    }

    /// Sends the request to one broker after another until one answers.
    async fn refresh(&self, combined: &RefreshRequest) -> Result<Arc<Errors>, CallError> {
        let topics: BTreeSet<TopicName> = combined.topics.iter().cloned().collect();
        let request = v1::MetadataRequest {
            topics: topics.into_iter().map(|name| v1::TopicRef::from(&TopicSelector::Name(name))).collect(),
            all_topics: false,
            allow_auto_topic_creation: self.settings.allow_auto_create_topics && combined.may_create,
        };
        let mut failed = None;
        let mut foreign = None;
        let mut candidates = self.candidates(combined.is_urgent);
        if let Some(place) = candidates.iter().position(|address| combined.preferred.as_deref() == Some(address)) {
            let preferred = candidates.remove(place);
            candidates.insert(0, preferred);
        }
        let count = u32::try_from(candidates.len()).unwrap_or(u32::MAX).max(1);
        let timeout_max = if self.has_failed && self.connections.is_login_due() {
            // A login on a busy machine takes longer than a lookup, and each try starts it again.
            LOGIN_TIMEOUT
        } else if request.allow_auto_topic_creation {
            CREATION_TIMEOUT_MAX
        } else {
            BROKER_TIMEOUT_MAX
        };
        let broker_timeout = (self.settings.request_timeout / count).min(timeout_max);
        for address in candidates {
            match self.call(&address, request.clone(), broker_timeout).await {
                Ok(response) => match self.take(&address, response) {
                    Ok(errors) => return Ok(errors),
                    Err(error @ CallError::WrongCluster { .. }) => {
                        change(&self.snapshot, |snapshot| snapshot.without_broker_at(&address));
                        foreign = Some(error);
                    }
                    Err(error) => failed = Some(error),
                },
                Err(error) => {
                    self.responsive.lock().failed(&address, Instant::now());
                    failed = Some(error);
                }
            }
        }
        // The cluster counts as replaced only if every broker that was tried answered with another cluster id.
        if let (None, Some(error)) = (&failed, &foreign) {
            change(&self.snapshot, |snapshot| snapshot.replaced(error));
        }
        Err(failed.or(foreign).unwrap_or(CallError::Closed))
    }

    /// Returns the addresses to try: the known brokers in random order, then the configured addresses. The broker
    /// that has just failed comes last.
    ///
    /// The first lookup of a topic starts at a broker that has answered. Other refreshes do not, because that broker may
    /// be cut off, and have old metadata.
    fn candidates(&self, is_first_lookup: bool) -> Vec<String> {
        let mut known: Vec<String> = self.snapshot.borrow().brokers().map(|(_, address)| address.to_string()).collect();
        fastrand::shuffle(&mut known);
        let configured: Vec<&String> = self.bootstrap.iter().filter(|address| !known.contains(address)).collect();
        known.extend(configured.into_iter().cloned());
        let responsive = self.responsive.lock();
        let now = Instant::now();
        known.sort_by_key(|it| (responsive.is_avoided(it, now), !(is_first_lookup && responsive.is_preferred(it))));
        known
    }

    async fn call(
        &self,
        address: &str,
        request: v1::MetadataRequest,
        after: Duration,
    ) -> Result<v1::MetadataResponse, CallError> {
        let called = self.connections.channel(address)?.unary(METADATA.path(), Arc::new(request));
        match timeout(after, called).await {
            Ok(response) => response
                .and_then(|response| METADATA.decode(response))
                .map_err(|status| CallError::from_status(address, &status)),
            Err(_) => Err(CallError::TimedOut { address: address.to_owned(), after }),
        }
    }

    /// Merges an answer into the snapshot.
    fn take(&self, address: &str, response: v1::MetadataResponse) -> Result<Arc<Errors>, CallError> {
        // An alias or a load balancer hides which broker has answered. The controller was alive a moment ago.
        let answering = response.brokers.iter().find(|broker| broker.address == address);
        let controller = response.brokers.iter().find(|broker| Some(broker.broker_id) == response.controller_id);
        let alive = answering.or(controller).map(|broker| broker.address.clone());
        let mut result = Ok(Arc::default());
        change(&self.snapshot, |snapshot| match snapshot.merged(address, response) {
            Ok((merged, errors)) => {
                result = Ok(Arc::new(errors));
                (*snapshot != merged).then_some(merged)
            }
            Err(error) => {
                result = Err(error);
                None
            }
        });
        if let Some(alive) = alive.filter(|_| result.is_ok()) {
            self.responsive.lock().answered(&alive);
        }
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let is_configured = |address: &str| self.bootstrap.iter().any(|configured| configured == address);
        self.connections
            .retain(|address| is_configured(address) || snapshot.brokers().any(|(_, known)| **known == *address));
        let advertised = snapshot.brokers().filter(|(_, address)| !is_configured(address));
        self.connections.set_advertised(advertised.map(|(broker, address)| (Arc::clone(address), broker)).collect());
        result
    }
}

/// Replaces the snapshot if `change` returns a new one.
fn change(snapshot: &watch::Sender<Arc<Metadata>>, change: impl FnOnce(&Metadata) -> Option<Metadata>) {
    snapshot.send_if_modified(|snapshot| change(snapshot).map(|changed| *snapshot = Arc::new(changed)).is_some());
}
