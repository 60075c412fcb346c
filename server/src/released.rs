//! The public paths of items that other crates of the broker implement.

pub use tidelog_broker::{config, partitions};

/// What each caller may do.
pub mod access {
    pub use tidelog_broker::access::{Access, ClusterSecret, ClusterSecretError, read_secret_file};
    pub use tidelog_grpc::calls;
}

/// The gRPC service `tidelog.v1.Admin`.
pub mod admin {
    pub use tidelog_grpc::services::admin::AdminService;
}

/// The gRPC service `tidelog.v1.Broker`.
pub mod broker_service {
    pub use tidelog_grpc::services::broker::{BrokerService, ClusterCalls};
}

/// The state shared by all calls that produce and fetch records.
pub mod data_plane {
    pub use tidelog_broker::data_plane::{DataPlane, DiskShortage};
}

/// The brokers' tables and checks of configs and schedules, so that commands read them as brokers do.
#[doc(hidden)]
pub mod definitions {
    pub use tidelog_broker::schedules::definition::{canonical_schedule, check_task_size, next_ticks};
    pub use tidelog_raft::metadata::{
        ORDINARY_BATCH_BYTES_MAX, QUEUE_CONFIGS, QueueConfigs, TopicConfigKey, TopicConfigs, TopicSettings,
        canonical_config, canonical_queue_config, dead_letter_configs, parse_quantity,
    };
}

/// The calls that read records and find offsets.
pub mod fetch {
    pub use tidelog_grpc::services::broker::{fetch as serve, serve_own_records as serve_records};

    /// `Broker.ListOffsets`.
    pub mod list_offsets {
        pub use tidelog_grpc::services::broker::list_own_offsets as list_offsets;
    }
}

/// Kafka's protocol.
pub mod kafka {
    pub use tidelog_kafka::apis;
}

/// The broker's metrics.
pub mod metrics {
    pub use tidelog_broker::metrics::{Metrics, TopicTraffic};
}

/// The calls that write records.
pub mod produce {
    pub use tidelog_grpc::services::broker::produce as serve;

    /// `Broker.ProduceRecords`.
    pub mod plain_records {
        pub use tidelog_grpc::services::broker::produce_records;
    }
}

/// The replicas on this broker.
pub mod replicas {
    pub use tidelog_broker::lifecycle::start_error::StartError;
    pub use tidelog_broker::replicas::Node;
}

/// The cluster's certificate authority.
pub mod tls {
    pub use tidelog_port::tls::{TlsError, authority_pem};
}
