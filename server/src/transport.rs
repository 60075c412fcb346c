//! The gRPC and HTTP ports: connections, requests and their limits.

pub(crate) mod call_deadline;
pub(crate) mod greeting;
pub mod grpc;
pub mod health;
pub mod http;
pub mod listener;
mod peer_connection;
pub(crate) mod raw_body;
pub mod request_limits;
mod rewound;
mod visitors;
