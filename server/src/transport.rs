//! The gRPC and HTTP ports: connections, requests and their limits.

pub(crate) mod greeting;
pub mod grpc;
pub mod health;
pub mod http;
pub(crate) mod visitors;

/// Has no public items.
pub mod listener {}

/// The limits of requests.
pub mod request_limits {
    pub use tidelog_broker::limits as sizes;
}
