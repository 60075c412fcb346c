//! The table of broker configs: keys, types, units, bounds, defaults and descriptions.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::{Address, ListenerAddresses, ListenerName, MetadataLimit, Rack, TopicConfigs};
use tidelog_tier::{Credentials, Location};

use super::jwt_issuers::JwtIssuer;
use super::kind::{Kind, Row};
use super::parse::Parsed;
use super::tls_mode::TlsMode;
use super::value::ValueProblem;
use crate::config::WebhookUrl;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;
const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const CENTURY_MS: u64 = 100 * 365 * 24 * 60 * MINUTE_MS;

/// The largest flow control window of HTTP/2.
const WINDOW_BYTES_MAX: u64 = i32::MAX as u64;

const PARTITIONS_MAX: u64 = MetadataLimit::PartitionsPerTopic.allowed();

const fn number(min: u64, max: u64, unit: &'static str) -> (Kind, Option<&'static str>) {
    (Kind::Number { min, max }, Some(unit))
}

const fn bytes(min: u64, max: u64) -> (Kind, Option<&'static str>) {
    number(min, max, "bytes")
}

const fn milliseconds(min: u64, max: u64) -> (Kind, Option<&'static str>) {
    number(min, max, "milliseconds")
}

/// Defines all configs from one table, whose order is also the order of the printed `tidelog.toml`. Each row has the
/// enum variant, the field of [`BrokerConfig`], the key, the allowed values, the default and the description.
macro_rules! broker_configs {
    ($($name:ident $field:ident: $type:ty = $key:literal, $kind:expr, $default:expr, $description:literal;)*) => {
        /// A config of a broker.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum BrokerConfigKey {
            $(#[doc = $description] $name,)*
        }

        /// The typed configuration of a broker.
        #[derive(Clone, Debug, PartialEq)]
        pub struct BrokerConfig {
            $(#[doc = $description] pub $field: $type,)*
            /// Default configs of all topics.
            pub topic: TopicConfigs,
            /// Whether `offsets_retention` is set, and not the built-in default.
            pub is_offsets_retention_written: bool,
        }

        impl BrokerConfigKey {
            /// Every config, in the order of the printed file.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            const fn row(self) -> &'static Row {
                match self {
                    $(Self::$name => const {
                        &Row { key: $key, kind: $kind, default: $default, description: $description }
                    },)*
                }
            }
        }

        impl BrokerConfig {
            /// Parses the text of each config, except topic configs.
            pub(super) fn parse<'a>(text: impl Fn(BrokerConfigKey) -> Option<&'a str>) -> Result<Self, Unparsed> {
                let topic = TopicConfigs::default();
                Ok(Self {
                    $($field: parsed(BrokerConfigKey::$name, text(BrokerConfigKey::$name))?,)*
                    topic,
                    is_offsets_retention_written: false,
                })
            }
        }
    };
}

broker_configs! {
    DataDir data_dir: PathBuf = "data_dir", (Kind::Path, None), None,
        "Directory in which the broker stores all its data. Required.";
    NodeId node_id: BrokerId = "node_id", (Kind::Number { min: 0, max: i32::MAX as u64 }, None), Some("1"),
        "ID of the broker: unique within the cluster and permanent.";
    Rack rack: Option<Rack> = "rack", (Kind::Word, None), None,
        "Rack, zone or room of the broker. Replicas of a partition are spread over racks. An empty value means no rack.";
    Listen listen: SocketAddr = "listen", (Kind::SocketAddress, None), Some("127.0.0.1:7420"),
        "Address of the main port, for clients and other brokers.";
    Advertise advertise: Option<String> = "advertise", (Kind::HostPort, None), None,
        "Address that clients and other brokers connect to. Defaults to the address in listen, or to an address of \
         this machine if listen binds all interfaces.";
    ExtraListen extra_listen: BTreeMap<ListenerName, SocketAddr> = "extra_listen", (Kind::NamedAddresses, None), None,
        "Further ports for clients in other networks, each with a name. A client of such a port gets the addresses \
         that the brokers advertise under that name. Use the same names on all brokers.";
    ExtraAdvertise extra_advertise: ListenerAddresses = "extra_advertise", (Kind::NamedAddresses, None), None,
        "Addresses that the clients of the ports in extra_listen connect to, by name. Each defaults to the address in \
         extra_listen, unless that binds all interfaces.";
    Join join: Vec<Address> = "join", (Kind::HostPorts, None), None,
        "Addresses of some brokers of the cluster to join, which this broker contacts at every start. A new cluster is \
         created by a broker without this config, or by new brokers that all have the same list of their advertised \
         addresses.";
    HttpListen http_listen: SocketAddr = "http_listen", (Kind::SocketAddress, None), Some("127.0.0.1:7421"),
        "Address of the HTTP port, which serves the console, metrics and health checks. The HTTP API is on the main \
         port.";
    Kafka kafka: bool = "kafka", (Kind::Flag, None), Some("true"),
        "Also serve Kafka clients, on the main port.";
    KafkaFollowerReads kafka_follower_reads: bool = "kafka_follower_reads", (Kind::Flag, None), Some("false"),
        "Send Kafka consumers with client.rack to a follower in that rack, and serve them as such a follower.";
    KafkaShareLockMs kafka_share_lock: Duration = "kafka_share_lock_ms", milliseconds(1_000, 60 * MINUTE_MS),
        Some("30000"),
        "The lock_ms of a queue that a share group creates, unless the group sets share.record.lock.duration.ms.";
    MirrorSourcesDir mirror_sources_dir: Option<PathBuf> = "mirror_sources_dir", (Kind::Path, None), None,
        "Directory with a file NAME.toml for each cluster that mirrors may copy from.";
    AmqpAutoCreateVirtualHosts amqp_auto_create_virtual_hosts: bool = "amqp_auto_create_virtual_hosts",
        (Kind::Flag, None), Some("true"),
        "Let an AMQP client open a virtual host that no import has created, and that has no exchange, queue, policy or \
         rule yet, if its permissions allow that.";
    Amqp amqp: bool = "amqp", (Kind::Flag, None), Some("true"),
        "Also serve AMQP 0-9-1 clients, on the main port.";
    AmqpHistoryBytes amqp_history_bytes: u64 = "amqp_history_bytes", bytes(MIB, 1024 * GIB), Some("1073741824"),
        "The acknowledged messages that a new AMQP queue keeps for replays: the `retention_bytes` of its topic. A full \
         disk deletes them earlier.";
    HttpApi http_api: bool = "http_api", (Kind::Flag, None), Some("true"),
        "Also serve the HTTP API, on the main port.";
    WebListen web_listen: Option<SocketAddr> = "web_listen", (Kind::SocketAddress, None), None,
        "Address of a port for web pages alone, such as 0.0.0.0:7422. It serves only the HTTP API, accepts only \
         tickets, and asks for no client certificate.";
    WebOrigins web_origins: Vec<String> = "web_origins", (Kind::WebOrigins, None), None,
        "Origins whose pages may call the HTTP API. The broker refuses the requests of all other pages.";
    WebTrustedProxies web_trusted_proxies: Vec<IpNet> = "web_trusted_proxies", (Kind::Networks, None), None,
        "Proxies whose header X-Forwarded-For names the caller of the HTTP API, for the audit log and the limits on \
         failed logins. Each must add its client's address to that header.";
    AdminPasswordFile admin_password_file: Option<PathBuf> = "admin_password_file", (Kind::File, None), None,
        "File with the password of the user admin. A broker that creates a cluster then requires logins from the \
         start. Other brokers ignore it.";
    AllowAnonymous allow_anonymous: bool = "allow_anonymous", (Kind::Flag, None), Some("false"),
        "Do not warn that other hosts can use the broker without a login.";
    Dev dev: bool = "dev", (Kind::Flag, None), Some("false"),
        "Run as a broker for tests, which needs no login, creates missing topics, and works behind a mapped port. \
         Without data_dir, its data are deleted when it stops.";
    ClusterSecretFile cluster_secret_file: Option<PathBuf> = "cluster_secret_file", (Kind::File, None), None,
        "File with the secret that all brokers share. Defaults to cluster.key in the data directory.";
    JoinTokenFile join_token_file: Option<PathBuf> = "join_token_file", (Kind::File, None), None,
        "File with a token from `tidelog cluster join-token`, for which a new broker gets the cluster secret.";
    SessionLifetimeMs session_lifetime: Duration =
        "session_lifetime_ms", milliseconds(SECOND_MS, 30 * 24 * 60 * MINUTE_MS), Some("43200000"),
        "How long a login with a password lasts.";
    TokenLifetimeMaxMs token_lifetime_max: Duration =
        "token_lifetime_max_ms", milliseconds(SECOND_MS, CENTURY_MS), Some("3153600000000"),
        "Longest lifetime of a new API token or join token; by default 100 years. Set it on all brokers.";
    Tls tls: TlsMode = "tls", (Kind::TlsMode, None), Some("off"),
        "Whether both ports use TLS. With optional, they serve TLS and plaintext. Health checks never need TLS.";
    TlsCertFile tls_cert_file: Option<PathBuf> = "tls_cert_file", (Kind::File, None), None,
        "PEM file with the broker's certificate and its chain, read again every 30 s and at SIGHUP. Without it, the \
         broker issues its own, which clients verify with the output of `tidelog cluster ca`.";
    TlsKeyFile tls_key_file: Option<PathBuf> = "tls_key_file", (Kind::File, None), None,
        "PEM file with the private key for tls_cert_file.";
    TlsClientCaFile tls_client_ca_file: Option<PathBuf> = "tls_client_ca_file", (Kind::File, None), None,
        "PEM file with the authorities whose client certificates identify users on the main port.";
    JwtIssuer jwt_issuer: Option<String> = "jwt_issuer", (Kind::Text, None), None,
        "Accept JSON Web Tokens with this claim iss. Needs jwt_audience and jwt_keys.";
    JwtAudience jwt_audience: Option<String> = "jwt_audience", (Kind::Text, None), None,
        "Value that the claim aud of a JWT must have or contain.";
    JwtKeys jwt_keys: Option<String> = "jwt_keys", (Kind::Text, None), None,
        "File or https address with the issuer's public keys, as a JSON Web Key Set for RSA, ECDSA or EdDSA.";
    JwtUserClaim jwt_user_claim: String = "jwt_user_claim", (Kind::Text, None), Some("sub"),
        "Claim of a JWT that holds its subject, which `tidelog user alter --add-jwt` links to a user. Use a claim that \
         users cannot choose. Dots separate the keys of nested claims.";
    JwtRolesClaim jwt_roles_claim: Option<String> = "jwt_roles_claim", (Kind::Text, None), None,
        "Claim of a JWT that lists further roles, such as realm_access.roles. A user with such roles need not exist.";
    JwtIssuers jwt_issuers: Vec<JwtIssuer> = "jwt_issuers", (Kind::JwtIssuers, None), None,
        "Further issuers of JWTs, each in a section [jwt_issuers.NAME] with issuer, audience and keys, and optionally \
         user_claim, roles_claim, subject_prefix and roles.";
    AcceptSecretReaders accept_secret_readers: Option<String> = "accept_secret_readers", (Kind::Text, None), None,
        "Users and roles, such as standby,role:copier, that may export password hashes after an upgrade from cluster \
         version 4 or lower. That upgrade waits while any other would gain this right.";
    MetricsOpen metrics_open: bool = "metrics_open", (Kind::Flag, None), Some("false"),
        "Serve /metrics without a login. Its labels name topics, groups and users.";
    AuditReads audit_reads: bool = "audit_reads", (Kind::Flag, None), Some("false"),
        "Also record in the audit log which users read which topics.";
    RequestTimeoutMs request_timeout: Duration = "request_timeout_ms", milliseconds(100, 10 * MINUTE_MS), Some("30000"),
        "How long a request may take before it fails, for example because too few replicas are online.";
    ShutdownTimeoutMs shutdown_timeout: Duration =
        "shutdown_timeout_ms", milliseconds(0, 10 * MINUTE_MS), Some("30000"),
        "How long shutdown waits for open streams before it closes them.";
    AutoCreateTopics auto_create_topics: bool = "auto_create_topics", (Kind::Flag, None), Some("false"),
        "Create a missing topic when a client asks for it and allows its creation.";
    NumPartitions num_partitions: u32 = "num_partitions", number(1, PARTITIONS_MAX, "partitions"), Some("1"),
        "Number of partitions of a new topic, unless the request sets it.";
    DefaultReplicationFactor default_replication_factor: u32 =
        "default_replication_factor", number(1, 5, "replicas"), Some("3"),
        "Number of replicas of each partition of a new topic, unless the request sets it. If there are fewer brokers, \
         a topic with this default gains replicas as brokers join, but a request with an explicit factor is rejected.";
    AllowLinkCuts allow_link_cuts: bool = "allow_link_cuts", (Kind::Flag, None), Some("false"),
        "Allow administrators to cut the links between brokers, to test how the cluster handles network partitions.";
    Console console: bool = "console", (Kind::Flag, None), Some("true"),
        "Serve the web console on the HTTP port. Unless logins are required, it shows everything, including records, \
         and this config also governs RabbitMQ's management API.";
    ConsoleChanges console_changes: bool = "console_changes", (Kind::Flag, None), Some("false"),
        "Allow the console to write and delete records, create, change and delete topics, and reset offsets of \
         consumer groups, for every client that reaches the HTTP port. This also governs changes through RabbitMQ's \
         management API. While logins are required, the rules decide instead.";
    ConsoleAllowedHosts console_allowed_hosts: Vec<String> = "console_allowed_hosts", (Kind::HostNames, None), None,
        "Host names under which the console can be opened. IP addresses, localhost and names without a dot always \
         work. A name with a dot, such as that of a reverse proxy, must be listed here. The broker's own \
         certificate is also valid for these names. Until logins are required, the list also applies to the HTTP API \
         and to RabbitMQ's management API.";
    ConsoleSchemas console_schemas: Option<PathBuf> = "console_schemas", (Kind::File, None), None,
        "TOML file that names the schema registry and the schema files with which the console reads and writes Avro \
         and Protobuf. It is read when the broker starts.";
    DiskReserveBytes disk_reserve_bytes: u64 = "disk_reserve_bytes", bytes(0, 1024 * GIB), Some("1073741824"),
        "The broker rejects records when the disk has less free space than this.";
    TierUrl tier_url: Option<Location> = "tier_url", (Kind::Text, None), None,
        "Object store for tiered topics: s3://BUCKET/PREFIX, or a directory. All brokers must have the same store.";
    TierEndpoint tier_endpoint: Option<String> = "tier_endpoint", (Kind::Text, None), None,
        "URL of an S3 server other than Amazon's, such as `https://s3.example.org:9000`.";
    TierRegion tier_region: Option<String> = "tier_region", (Kind::Word, None), None,
        "Region of the bucket in tier_url. Without it, us-east-1.";
    TierCredentials tier_credentials: Credentials = "tier_credentials", (Kind::Text, None), Some("environment"),
        "The only source of the credentials for S3: environment, file:PATH, web-identity, container or instance.";
    TierCacheBytes tier_cache_bytes: u64 = "tier_cache_bytes", bytes(4 * MIB, 256 * GIB), Some("134217728"),
        "Memory for reading from the object store.";
    TierRateBytes tier_rate_bytes: Option<u64> = "tier_rate_bytes", number(KIB, 1024 * GIB, "bytes a second"), None,
        "Maximum rate at which the broker uploads segments. Without it, there is no limit.";
    TierReadOnly tier_read_only: bool = "tier_read_only", (Kind::Flag, None), Some("false"),
        "Whether the broker only reads the object store, as in a drill with read-only credentials. It uploads and \
         saves nothing.";
    TierSaveIntervalMs tier_save_interval: Duration =
        "tier_save_interval_ms", milliseconds(100, 60 * MINUTE_MS), Some("60000"),
        "How often changes to topics, users, groups and queues are saved in the object store, once a topic is tiered.";
    AlertWebhook alert_webhook: Option<WebhookUrl> = "alert_webhook", (Kind::WebhookUrl, None), None,
        "URL that receives alerts as JSON when they fire and when they resolve. Without it, alerts are only listed \
         and logged.";
    AlertWebhookTokenFile alert_webhook_token_file: Option<PathBuf> =
        "alert_webhook_token_file", (Kind::File, None), None,
        "File with a token that is sent to alert_webhook in the header Authorization: Bearer.";
    AlertAfterMs alert_after: Duration = "alert_after_ms", milliseconds(SECOND_MS, 60 * MINUTE_MS), Some("60000"),
        "How long a problem must last before its alert fires, and be gone before the alert resolves.";
    AlertGroupLagSeconds alert_group_lag_seconds: u64 =
        "alert_group_lag_seconds", number(0, 366 * 24 * 60 * 60, "seconds"), Some("300"),
        "Alert when the oldest record that a consumer group has not committed is older than this; 0 disables the \
         alert.";
    AlertQueueDeadLetters alert_queue_dead_letters: u64 =
        "alert_queue_dead_letters", number(0, 1_000_000_000, "records"), Some("100"),
        "Alert when a queue has at least this many dead letters that were neither redriven nor dropped; 0 disables the \
         alert.";
    AlertUnderReplicatedPartitions alert_under_replicated_partitions: u64 =
        "alert_under_replicated_partitions", number(0, 1_000_000, "partitions"), Some("1"),
        "Alert when at least this many partitions led by the broker are under-replicated: a replica is offline or \
         lags behind. 0 disables the alert.";
    AlertPartitionsWithoutLeader alert_partitions_without_leader: u64 =
        "alert_partitions_without_leader", number(0, 1_000_000, "partitions"), Some("1"),
        "Alert when at least this many partitions on the broker have no leader; 0 disables the alert.";
    AlertDiskFreePercent alert_disk_free_percent: u64 =
        "alert_disk_free_percent", number(0, 100, "percent"), Some("10"),
        "Alert when less than this share of the data directory's file system is free; 0 disables the alert.";
    AlertSyncP99Ms alert_sync_p99: Duration = "alert_sync_p99_ms", milliseconds(0, 10 * MINUTE_MS), Some("500"),
        "Alert when 1 % of the disk syncs take longer than this; 0 disables the alert.";
    OtlpEndpoint otlp_endpoint: Option<Address> = "otlp_endpoint", (Kind::CollectorUrl, None), None,
        "OpenTelemetry collector that receives the spans of traced batches, as OTLP over gRPC. Defaults to the \
         environment variable OTEL_EXPORTER_OTLP_ENDPOINT.";
    OffsetsRetentionMinutes offsets_retention: Duration =
        "offsets_retention_minutes", number(1, 10 * 366 * 24 * 60, "minutes"), Some("10080"),
        "How long the committed offsets of a consumer group without members are kept.";
    TransactionTimeoutMaxMs transaction_timeout_max: Duration =
        "transaction_timeout_max_ms", number(1000, 7 * 24 * 3_600_000, "milliseconds"), Some("3600000"),
        "The longest timeout that a transactional producer may ask for. An open transaction holds back the committed \
         readers of its partitions until then.";
    QueueMemoryBytesMax queue_memory_bytes_max: u64 =
        "queue_memory_bytes_max", number(16 * MIB, 1024 * GIB, "bytes"), Some("268435456"),
        "Memory for the queues of all partitions that the broker leads. At the limit, queues read no new records until \
         others are settled.";
    ProducerStatesMax producer_states_max: usize =
        "producer_states_max", number(100, 1_000_000_000, "states"), Some("1000000"),
        "Maximum number of states of idempotent producers on the broker: one of up to 400 bytes for each producer and \
         replica. Above it, the partitions with the most producers forget the least recently active ones, whose \
         retries are then no longer recognised as duplicates.";
    SegmentMappingsMax segment_mappings_max: u64 =
        "segment_mappings_max", number(16, 10_000_000, "mappings"), Some("8000"),
        "Maximum number of memory mappings of sealed segments: up to three for each segment that was read recently. \
         Keep it well below the kernel's vm.max_map_count.";
    SegmentMappedBytesMax segment_mapped_bytes_max: u64 =
        "segment_mapped_bytes_max", number(64 * MIB, 1024 * 1024 * GIB, "bytes"), Some("68719476736"),
        "Maximum number of bytes that stay mapped after they were read. The kernel keeps 2 MiB of page tables for each \
         GiB. This does not limit the page cache.";
    CleanupIntervalMs cleanup_interval: Duration =
        "cleanup_interval_ms", milliseconds(100, 60 * MINUTE_MS), Some("30000"),
        "How often the broker deletes and compacts old segments.";
    ScrubIntervalMs scrub_interval: Duration =
        "scrub_interval_ms", milliseconds(SECOND_MS, 365 * 24 * 60 * MINUTE_MS), Some("604800000"),
        "How often the broker reads every sealed segment to find disk corruption. Damaged segments are repaired from \
         other replicas.";
    ScrubRateBytes scrub_rate_bytes: u64 =
        "scrub_rate_bytes", number(MIB, 1024 * GIB, "bytes a second"), Some("8388608"),
        "Rate at which the broker reads sealed segments to find disk corruption.";
    ReassignmentRateBytes reassignment_rate_bytes: u64 =
        "reassignment_rate_bytes", number(KIB, 1024 * GIB, "bytes a second"), Some("16777216"),
        "Maximum rate at which the broker sends existing records to new replicas. Each broker has its own limit, which \
         all its partitions share.";
    LeaderImbalanceCheckIntervalMs leader_imbalance_check_interval: Duration =
        "leader_imbalance_check_interval_ms", milliseconds(SECOND_MS, 24 * 60 * MINUTE_MS), Some("300000"),
        "How often the broker returns leadership to preferred leaders that are online again. The preferred leader of \
         a partition is its first replica.";
    InFlightBytesMax in_flight_bytes_max: u32 = "in_flight_bytes_max", bytes(16 * MIB, GIB), Some("67108864"),
        "Maximum size of all record batches that the broker has received and not acknowledged yet. At this limit, it \
         stops reading `Produce` streams until it has acknowledged some. A `ProduceRecords` call waits too, and fails \
         with `OVERLOADED` at its deadline.";
    ConnectionInFlightBytesMax connection_in_flight_bytes_max: u32 =
        "connection_in_flight_bytes_max", bytes(MIB, GIB), Some("16777216"),
        "The same limit for each connection: maximum size of its record batches that are received and not \
         acknowledged yet.";
    FetchPartitionsMax fetch_partitions_max: u32 =
        "fetch_partitions_max", number(1, 100_000, "partitions"), Some("1000"),
        "Maximum number of partitions in one fetch stream or Kafka fetch session.";
    BlockingTasksMax blocking_tasks_max: usize = "blocking_tasks_max", number(1, 256, "tasks"), Some("8"),
        "Maximum number of threads that read from disk at the same time. As many more may check large batches.";
    ConnectionsMax connections_max: usize = "connections_max", number(1, 1_000_000, "connections"), Some("10000"),
        "Maximum number of open connections to the main port. Further connections are closed, unless another gives \
         way: one without a required login, or an AMQP publisher that waits for a mirror's bindings.";
    ConnectionsPerIpMax connections_per_ip_max: usize =
        "connections_per_ip_max", number(1, 1_000_000, "connections"), Some("8000"),
        "Maximum number of open connections to the main port from one IP address. It works like `connections_max`.";
    HttpConnectionsMax http_connections_max: usize =
        "http_connections_max", number(1, 10_000, "connections"), Some("64"),
        "Maximum number of open connections to the HTTP port. A further one displaces the oldest, preferably one \
         without a login.";
    StreamsPerConnectionMax streams_per_connection_max: u32 =
        "streams_per_connection_max", number(1, 10_000, "calls"), Some("128"),
        "Maximum number of concurrent calls on one connection.";
    HandshakeTimeoutMs handshake_timeout: Duration = "handshake_timeout_ms", milliseconds(100, MINUTE_MS), Some("5000"),
        "How long a new connection may take to send its first bytes before it is closed.";
    KeepaliveIntervalMs keepalive_interval: Duration =
        "keepalive_interval_ms", milliseconds(SECOND_MS, 60 * MINUTE_MS), Some("30000"),
        "How long a connection is idle before the broker sends a keepalive ping.";
    KeepaliveTimeoutMs keepalive_timeout: Duration =
        "keepalive_timeout_ms", milliseconds(100, 10 * MINUTE_MS), Some("10000"),
        "How long the broker waits for the reply to a keepalive ping before it closes the connection.";
    StreamWindowBytes stream_window_bytes: Option<u32> =
        "stream_window_bytes", bytes(64 * KIB - 1, WINDOW_BYTES_MAX), None,
        "HTTP/2 flow control window of one call. Raise it for links with high latency. Without it, the default of the \
         HTTP/2 library applies. Replication uses 16 MiB, unless this is larger.";
    ConnectionWindowBytes connection_window_bytes: Option<u32> =
        "connection_window_bytes", bytes(64 * KIB - 1, WINDOW_BYTES_MAX), None,
        "HTTP/2 flow control window of one connection, shared by its calls. Without it, the default of the HTTP/2 \
         library applies. Replication uses 16 MiB, unless this is larger.";
}

/// A config without a valid value, and what is wrong with the value. The problem is `None` if the value is missing.
pub(super) type Unparsed = (BrokerConfigKey, Option<ValueProblem>);

fn parsed<T: Parsed>(key: BrokerConfigKey, text: Option<&str>) -> Result<T, Unparsed> {
    match text {
        Some(text) => T::parse(text, key.row()).map_err(|problem| (key, Some(problem))),
        None => T::unset().ok_or((key, None)),
    }
}

impl BrokerConfigKey {
    /// Returns the config with exactly this key.
    #[must_use]
    pub fn from_key(key: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|known| known.as_str() == key)
    }

    /// Returns the key as users write it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        self.row().key
    }

    /// Returns the type and bounds of the config's value.
    #[must_use]
    pub const fn kind(self) -> Kind {
        self.row().kind.0
    }

    /// Returns the unit of the config's value, or `None` if the value is not a number.
    #[must_use]
    pub const fn unit(self) -> Option<&'static str> {
        self.row().kind.1
    }

    /// Returns the default as text, or `None` if there is no default.
    #[must_use]
    pub const fn default_value(self) -> Option<&'static str> {
        self.row().default
    }

    /// Returns what the config does, in one or two sentences.
    #[must_use]
    pub const fn description(self) -> &'static str {
        self.row().description
    }

    /// Returns whether the value is a list: comma-separated text, or an array in a file.
    #[must_use]
    pub const fn is_list(self) -> bool {
        matches!(
            self.kind(),
            Kind::HostPorts | Kind::HostNames | Kind::WebOrigins | Kind::Networks | Kind::NamedAddresses
        )
    }

    /// Returns whether the value may hold a secret, which is neither logged nor sent to clients.
    #[must_use]
    pub const fn is_sensitive(self) -> bool {
        matches!(self.kind(), Kind::WebhookUrl)
    }
}

impl fmt::Display for BrokerConfigKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
