//! The gRPC and HTTP ports: connections, requests and their limits.

pub(crate) mod greeting;
pub mod grpc;
pub mod health;
pub mod http;
pub(crate) mod visitors;
