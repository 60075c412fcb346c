//! The client: connects to a cluster, and creates producers, consumers and admins.

mod queues;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::cluster::metadata_cache::MetadataSettings;
use crate::cluster::{Cluster, ClusterSettings, Target};
use crate::connection::backoff::Backoff;
use crate::connection::bootstrap;
use crate::connection::connector::Connector;
use crate::connection::pool::{ConnectionSettings, Connections, KEEP_ALIVE_INTERVAL};
use crate::queue::{QueueDetails, QueueOwner, list_queue_details, list_queues};
use crate::setters::setters;
use crate::{
    Admin, CallError, ConsumerBuilder, Credentials, ProducerBuilder, Queue, QueueBuilder, QueueError, QueueListing,
};

/// A connection to a cluster: finds brokers and leaders, and holds the connections to the brokers in use.
///
/// Cheap to clone. All clones, producers and consumers share the same connections, which close in the background after
/// the last of them is dropped.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
}

/// Configures and connects a [`Client`].
#[derive(Clone, Debug)]
#[must_use = "nothing is connected before `connect`"]
pub struct ClientBuilder {
    addresses: String,
    connection: ConnectionSettings,
    metadata: MetadataSettings,
    retries_max: u32,
    consumers_max: u32,
    /// `None` leaves the choice to the kind of connection.
    has_session_thread: Option<bool>,
    stall_timeout: Duration,
    pub(crate) connector: Connector,
    #[cfg(feature = "tls")]
    tls: Option<crate::Tls>,
}

impl Client {
    /// Connects with default settings. `addresses` lists some of the cluster's brokers: `host:port[,host:port...]`.
    ///
    /// # Errors
    /// See [`ClientBuilder::connect`].
    pub async fn connect(addresses: impl Into<String>) -> Result<Self, CallError> {
        Self::builder(addresses).connect().await
    }

    /// Returns a builder with default settings. `addresses` lists some of the cluster's brokers:
    /// `host:port[,host:port...]`.
    pub fn builder(addresses: impl Into<String>) -> ClientBuilder {
        let connection = ConnectionSettings {
            connect_timeout: Duration::from_secs(5),
            stream_window_bytes: 4 * 1024 * 1024,
            connection_window_bytes: 16 * 1024 * 1024,
            keep_alive_interval: KEEP_ALIVE_INTERVAL,
        };
        let metadata = MetadataSettings {
            request_timeout: Duration::from_secs(30),
            backoff: Backoff::DEFAULT,
            age_max: Duration::from_secs(300),
            allow_auto_create_topics: true,
        };
        let addresses = addresses.into();
        let connector = Connector::default();
        ClientBuilder {
            addresses,
            connection,
            metadata,
            retries_max: 10,
            consumers_max: 10_000,
            has_session_thread: None,
            stall_timeout: Duration::from_secs(300),
            connector,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }

    /// Returns a builder for a producer.
    pub fn producer(&self) -> ProducerBuilder {
        ProducerBuilder::new(Arc::clone(&self.cluster))
    }

    /// Returns a builder for a consumer.
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(Arc::clone(&self.cluster))
    }

    /// Returns a builder that opens a queue. If the queue does not exist and a topic is set on the builder, the builder
    /// creates the queue.
    pub fn queue(&self, name: impl Into<String>) -> QueueBuilder {
        QueueBuilder::new(Arc::clone(&self.cluster), name.into())
    }

    /// Lists all queues, ordered by name.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn queues(&self) -> Result<Vec<QueueListing>, CallError> {
        list_queues(&self.cluster).await
    }

    /// Lists the queues like [`Client::queues`], each with what [`Queue::owner`] returns for it.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn queues_with_owners(&self) -> Result<Vec<(QueueListing, Option<QueueOwner>)>, CallError> {
        Ok(self.queue_details().await?.into_iter().map(|queue| (queue.listing, queue.owner)).collect())
    }

    /// Lists the queues like [`Client::queues`], each with its owner and the protocol that manages it.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn queue_details(&self) -> Result<Vec<QueueDetails>, CallError> {
        list_queue_details(&self.cluster).await
    }

    /// Turns an entry from [`Client::queues`] into a queue handle, without contacting a broker.
    ///
    /// # Errors
    /// If the listing has an invalid topic name.
    pub fn listed_queue(&self, listing: QueueListing) -> Result<Queue, QueueError> {
        Queue::listed(Arc::clone(&self.cluster), listing)
    }

    /// Returns a handle that manages topics, configs, consumer groups and brokers.
    #[must_use]
    pub fn admin(&self) -> Admin {
        Admin::new(Arc::clone(&self.cluster))
    }

    /// Returns the id of the cluster, which never changes.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        self.cluster.metadata.current().cluster_id().to_owned()
    }
}

impl ClientBuilder {
    setters! {
        /// Sets the timeout for connecting to a broker. Default: 5 s.
        connect_timeout(connection.connect_timeout: Duration);
        /// Sets how long a connection with an open stream may be silent before the client checks that the broker is
        /// alive. Default: 4 s.
        ///
        /// Shortly before the interval ends, the client sends a small gRPC call to the broker. It sends an HTTP/2 ping
        /// only if that call gets no answer, because proxies close connections that ping often.
        ///
        /// An idle queue consumer waits about seven intervals before it checks the broker.
        keep_alive_interval(connection.keep_alive_interval: Duration);
        /// Sets the timeout of a request, including its retries. Default: 30 s.
        request_timeout(metadata.request_timeout: Duration);
        /// Sets the maximum number of retries of a request within its timeout. Default: 10.
        retries_max(retries_max: u32);
        /// Sets the wait between retries. Default: 100 ms, doubling up to 1 s.
        backoff(metadata.backoff: Backoff);
        /// Sets how old metadata (brokers, topics and leaders) may get before the client refreshes it, even if no error
        /// has occurred. Default: 5 min.
        metadata_age_max(metadata.age_max: Duration);
        /// Sets whether brokers may create a missing topic when a producer or consumer asks for it. Default: `true`.
        ///
        /// The broker's config `auto_create_topics` must allow it too. Requests of [`Admin`] never create missing
        /// topics automatically.
        allow_auto_create_topics(metadata.allow_auto_create_topics: bool);
        /// Sets how many [`Consumer`](crate::Consumer)s of this client may exist at a time. Default: 10,000.
        ///
        /// Each consumer has a stream to each of its leaders, and 96 streams share a connection. The limit makes a leak
        /// of consumers an error of `build`, before it uses up the file descriptors of the process.
        consumers_max(consumers_max: u32);
        /// Sets how long sessions of groups and locks of queues stay alive while the application blocks its runtime.
        /// Default: 5 min, like Kafka's `max.poll.interval.ms`.
        ///
        /// The application counts as blocked while its runtime runs no new task, and it neither asks for a record nor
        /// finishes one. After this time, the client logs a warning and lets the sessions and locks expire, so that
        /// other members take over from a deadlocked process. It rejoins when the application continues. A handler that
        /// awaits does not block, and may take any time.
        stall_timeout(stall_timeout: Duration);
    }

    /// Sets whether the client keeps sessions and locks alive on a thread of its own, which starts with the first
    /// member of a group or queue. Without it, they expire if the application blocks its runtime.
    ///
    /// Default: `true`, except with [`connect_by`](Self::connect_by), whose function may need the application's runtime.
    pub const fn session_thread(mut self, has_thread: bool) -> Self {
        self.has_session_thread = Some(has_thread);
        self
    }

    /// Sets the HTTP/2 flow control windows, which limit the bytes in flight to this client. `stream` is the limit for
    /// one stream (default: 4 MiB). `connection` is the limit for all streams of one connection (default: 16 MiB).
    ///
    /// Links with high latency need larger windows.
    pub const fn window_bytes(mut self, stream: u32, connection: u32) -> Self {
        self.connection.stream_window_bytes = stream;
        self.connection.connection_window_bytes = connection;
        self
    }

    /// Sets the function that opens connections, for example through a tunnel. It receives `host:port`. Default: TCP.
    ///
    /// If the function works on any runtime, also turn on [`session_thread`](Self::session_thread).
    pub fn connect_by<F, S>(mut self, connect: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.connector.open_by(connect);
        self
    }

    /// Sets how the client authenticates. Default: it sends no token.
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.connector.credentials = credentials;
        self
    }

    /// Uses TLS on all connections. Default: TLS with the authorities of the operating system if an address starts with
    /// `https://`, otherwise plaintext.
    #[cfg(feature = "tls")]
    pub fn tls(mut self, tls: crate::Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Returns the bootstrap addresses, each as `host:port`.
    ///
    /// # Errors
    /// [`CallError::Address`] if one of them is not an address.
    pub fn addresses(&self) -> Result<Vec<String>, CallError> {
        bootstrap::parse(&self.addresses)
    }

    /// Connects to the cluster, and returns after a broker has sent its metadata.
    ///
    /// # Errors
    /// If an address is not `host:port`, or no broker answers within the request timeout.
    pub async fn connect(self) -> Result<Client, CallError> {
        let cluster = self.unconnected()?;
        cluster.retried(Target::Any, |_| cluster.metadata.refresh(Vec::new())).await?;
        Ok(Client { cluster })
    }

    #[cfg(not(feature = "tls"))]
    fn connector(&self) -> Result<Connector, CallError> {
        Ok(self.connector.clone())
    }

    #[cfg(feature = "tls")]
    fn connector(&self) -> Result<Connector, CallError> {
        let is_https = self.addresses.to_ascii_lowercase().contains("https://");
        let tls = self.tls.clone().map(Ok).or_else(|| is_https.then(|| crate::Tls::from_files(None, None))).transpose();
        let tls =
            tls.map_err(|error| CallError::Unreachable { address: self.addresses.clone(), reason: error.reason })?;
        let mut connector = self.connector.clone();
        tls.into_iter().for_each(|tls| connector.encrypt(tls));
        Ok(connector)
    }

    /// Builds the shared state without contacting a broker.
    pub(crate) fn unconnected(self) -> Result<Arc<Cluster>, CallError> {
        let bootstrap = bootstrap::parse(&self.addresses)?;
        let settings = ClusterSettings {
            metadata: self.metadata,
            retries_max: self.retries_max,
            consumers_max: self.consumers_max,
            has_session_thread: self.has_session_thread.unwrap_or(self.connector.is_tcp()),
            stall_timeout: self.stall_timeout,
        };
        Ok(Arc::new(Cluster::start(Connections::new(self.connection, self.connector()?), bootstrap, settings)))
    }
}
