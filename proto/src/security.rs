//! What brokers and clients share about authentication and permissions.
//!
//! - [`Secret`]: a password or token, which is never printed
//! - [`Name`], [`Grantee`], [`Rule`], [`Operation`], [`Resource`]: users, roles and their permissions
//! - [`AccessMode`], [`Quota`]: the settings of a cluster and of a user
//! - [`scram`]: logins by password
//! - [`crypto`]: random bytes and keyed hashes

pub mod crypto;
pub mod host;
mod name;
mod rule;
pub mod scram;
mod secret;
mod settings;
mod spare_name;

pub use name::{Grantee, JWT_PREFIX, Name, ParseError, is_jwt_subject};
pub use rule::{
    Effect, Operation, Pattern, Resource, ResourcePattern, Rule, TRANSACTION_PREFIX, VIRTUAL_HOST_PREFIX,
    virtual_host_group,
};
pub use secret::{Secret, SecretFile, SecretFileError};
pub use settings::{AccessMode, Quota};
pub use spare_name::spare_name;

/// The internal topic that holds the audit log.
pub const AUDIT_TOPIC: &str = "__audit";

/// The internal topic with the exchanges, queues, bindings and consumers of AMQP clients.
pub const AMQP_TOPIC: &str = "__amqp";

/// The internal topic that lists the subjects in each room of the HTTP API.
pub const PRESENCE_TOPIC: &str = "__presence";

/// The names of all internal topics, present and planned. Other names with a leading `__` belong to users.
pub const RESERVED_TOPICS: [&str; 5] =
    [crate::group::COORDINATOR_TOPIC, AUDIT_TOPIC, AMQP_TOPIC, "__amqp_inbox", PRESENCE_TOPIC];

/// Where Linux distributions and macOS keep the certificates of the authorities that they trust, as PEM.
pub const SYSTEM_CA_FILES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
