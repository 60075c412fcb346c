//! A client of the source cluster, which speaks Kafka's protocol also to Tidelog. Each task has its own.

pub(crate) mod configs;
mod connection;
pub(crate) mod error;
mod file;
pub(crate) mod groups;
pub(crate) mod layout;
pub(crate) mod native;
pub(crate) mod network;
pub(crate) mod records;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidelog_broker::replicas::Node;
use tidelog_kafka::codec::{Api, metadata};
use tidelog_proto::ids::TopicName;
use tidelog_raft::blocking;
use tokio::time::{Instant, sleep};

use self::connection::Connection;
use self::error::SourceError;
use self::file::SourceFile;
use self::layout::Layout;

/// How many topics or partitions a request names, except a fetch.
const ITEMS_MAX: usize = 500;

/// The head start of each address before the next one is tried too.
const STAGGER: Duration = Duration::from_millis(300);

/// For this time, calls to a broker return its last failure at once. Otherwise a round would wait for a broker that is
/// down once for each topic.
const FAILURE_KEPT: Duration = Duration::from_millis(500);

/// A refused login is repeated more rarely, because brokers block an address after many.
const LOGIN_FAILURE_KEPT: Duration = Duration::from_secs(10);

pub(crate) struct Source {
    directory: Option<PathBuf>,
    name: String,
    /// The ID that the cluster must have; `None` for a new mirror.
    cluster_id: Option<String>,
    /// The idle connections, by address.
    connections: BTreeMap<String, Connection>,
    /// The last failure of each address, and when to try again.
    failures: BTreeMap<String, (SourceError, Instant)>,
    /// The addresses in the last layout. They are tried if the brokers that the file names are down.
    known: Vec<String>,
    /// How many connections were opened. A new one may lead to a restarted broker.
    pub(crate) connects: u64,
}

impl Source {
    pub(crate) fn new(node: &Node, name: &str, cluster_id: Option<&str>) -> Self {
        Self {
            directory: node.config.mirror_sources_dir.clone(),
            name: name.to_owned(),
            cluster_id: cluster_id.map(str::to_owned),
            connections: BTreeMap::new(),
            failures: BTreeMap::new(),
            known: Vec::new(),
            connects: 0,
        }
    }

    /// Asks any broker for these topics, or for all.
    pub(crate) async fn layout(&mut self, topics: Option<&[TopicName]>) -> Result<Layout, SourceError> {
        if let Some(address) = self.connections.keys().next().cloned()
            && let Ok(layout) = self.layout_at(&address, topics).await
        {
            return Ok(layout);
        }
        let address = self.connect_any().await?;
        self.layout_at(&address, topics).await
    }

    /// Closes the connections, so that the next layout may come from another broker. One that is cut off from its
    /// cluster keeps naming the former leaders.
    pub(crate) fn disconnect(&mut self) {
        self.connections.clear();
    }

    async fn layout_at(&mut self, address: &str, topics: Option<&[TopicName]>) -> Result<Layout, SourceError> {
        let named =
            |name: &TopicName| metadata::MetadataRequestTopic { name: Some(name.to_string()), topic_id: [0; 16] };
        let parts = match topics {
            None => vec![None],
            Some([]) => vec![Some(Vec::new())],
            Some(names) => names.chunks(ITEMS_MAX).map(|names| Some(names.iter().map(named).collect())).collect(),
        };

        let mut layout = Layout::default();
        for topics in parts {
            let request = metadata::Request { topics, allow_auto_topic_creation: false, ..Default::default() };
            layout.add(self.call(address, &request, 12).await?);
        }

        if let Some(expected) = self.cluster_id.clone().filter(|expected| *expected != layout.cluster_id) {
            self.disconnect();
            return Err(SourceError::OtherCluster { expected, found: layout.cluster_id });
        }
        self.known = layout.brokers.values().cloned().collect();
        Ok(layout)
    }

    /// Connects to the first broker that answers, and returns its address.
    async fn connect_any(&mut self) -> Result<String, SourceError> {
        let file = &self.file().await?;
        let mut addresses = file.bootstrap.clone();
        addresses.extend(self.known.iter().filter(|address| !file.bootstrap.contains(address)).cloned());
        let first = usize::try_from(self.connects).unwrap_or(0) % addresses.len();
        addresses.rotate_left(first);

        let mut attempts = FuturesUnordered::new();
        let mut errors = Vec::new();
        for (turn, address) in (0..).zip(addresses) {
            match self.recent_failure(&address) {
                Some(error @ SourceError::Login { .. }) => return Err(error),
                Some(error) => errors.push(error),
                None => attempts.push(async move {
                    sleep(STAGGER * turn).await;
                    (Connection::open(file, &address).await, address)
                }),
            }
        }

        while let Some((opened, address)) = attempts.next().await {
            match opened.inspect_err(|error| self.note_failure(&address, error)) {
                Ok(connection) => {
                    self.connects += 1;
                    self.connections.insert(address.clone(), connection);
                    return Ok(address);
                }
                Err(error @ SourceError::Login { .. }) => return Err(error),
                Err(error) => errors.push(error),
            }
        }
        Err(errors.swap_remove(0))
    }

    /// Sends a request to one broker. All requests only read, so they can be repeated.
    async fn call<A: Api>(&mut self, address: &str, request: &A, version_max: i16) -> Result<A::Response, SourceError> {
        self.recent_failure(address).map_or(Ok(()), Err)?;
        let mut idle = self.connections.remove(address);
        loop {
            let is_reused = idle.is_some();
            let mut connection = match idle.take() {
                Some(connection) => connection,
                None => {
                    let opened = Connection::open(&self.file().await?, address).await;
                    self.connects += 1;
                    opened.inspect_err(|error| self.note_failure(address, error))?
                }
            };
            let began = Instant::now();
            match connection.call(request, version_max).await {
                Ok(response) => {
                    self.connections.insert(address.to_owned(), connection);
                    return Ok(response);
                }
                // Brokers close a connection that is idle, or whose login has expired.
                Err(SourceError::Unreachable { .. }) if is_reused && began.elapsed() < Duration::from_secs(2) => {}
                Err(error) => {
                    self.note_failure(address, &error);
                    return Err(error);
                }
            }
        }
    }

    fn recent_failure(&self, address: &str) -> Option<SourceError> {
        self.failures.get(address).filter(|(_, until)| Instant::now() < *until).map(|(error, _)| error.clone())
    }

    fn note_failure(&mut self, address: &str, error: &SourceError) {
        let now = Instant::now();
        let kept = if matches!(error, SourceError::Login { .. }) { LOGIN_FAILURE_KEPT } else { FAILURE_KEPT };
        self.failures.retain(|_, (_, until)| now < *until);
        self.failures.insert(address.to_owned(), (error.clone(), now + kept));
    }

    /// Reads the file again, so that a new password or address needs no restart.
    pub(crate) async fn file(&mut self) -> Result<SourceFile, SourceError> {
        let directory = self.directory.clone();
        let name = self.name.clone();
        let read = blocking(move || SourceFile::read(directory.as_deref(), &name)).await;
        read.map_err(|error| SourceError::File { path: self.name.clone().into(), cause: Arc::new(error.into()) })?
    }
}
