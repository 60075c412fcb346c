//! The network API. Contains the messages of package `tidelog.v1`, which are generated from this crate's `.proto`
//! files, and converts their fields to Tidelog's types.
//!
//! - [`v1`]: the messages. The features `client` and `server` add the gRPC stubs, and the HTTP bodies for streaming
//!   record batches
//! - `grpc`: with either feature, unary calls by a method's constant
//! - [`peer`]: the same for the unpublished API between brokers
//! - [`otlp`]: traces in OpenTelemetry's protocol; [`TraceContext`]: identifies a trace and one of its spans
//! - [`TopicSelector`], [`Position`], [`Acks`], [`IsolationLevel`]: fields with the same meaning in many messages
//! - [`offset`], [`leader_epoch`], [`topic_id`], [`producer`]: validated numbers and ids
//! - [`FieldError`]: an invalid field, and its conversion to a [`v1::Error`]
//! - [`grpc_status`], [`encode_status_details`], [`decode_status_details`]: errors that fail an entire call
//!
//! Every conversion accepts any input and returns a typed error if it is invalid.
//!
//! ```
//! use tidelog_proto::api::{FieldError, TopicSelector, v1};
//! use tidelog_proto::error_code::ErrorCode;
//! use tidelog_proto::ids::TopicName;
//!
//! let orders = TopicSelector::Name(TopicName::new("orders")?);
//! let on_the_wire = v1::TopicRef::from(&orders);
//! assert_eq!(TopicSelector::from_field(Some(&on_the_wire)), Ok(orders));
//!
//! let refused = TopicSelector::from_field(None).unwrap_err();
//! assert_eq!(refused, FieldError::Missing { field: "topic" });
//! let error = refused.into_error("batches[3]");
//! assert_eq!(error.known_code(), Some(ErrorCode::InvalidRequest));
//! assert_eq!(error.field.as_deref(), Some("batches[3].topic"));
//! # Ok::<(), tidelog_proto::ids::TopicNameError>(())
//! ```

mod enums;
mod error;
#[cfg(test)]
mod error_tests;
mod field_error;
mod fields;
#[cfg(any(feature = "client", feature = "server"))]
pub mod grpc;
#[cfg(test)]
mod listing_tests;
#[cfg(test)]
mod payload_tests;
mod position;
mod records;
mod status;
mod topic;
mod trace_context;

pub use enums::{Acks, Assignor, IsolationLevel};
pub use field_error::FieldError;
pub use fields::{leader_epoch, offset, producer, topic_id};
#[cfg(any(feature = "client", feature = "server"))]
pub use grpc::message_stream::{Messages, fetch_body, link_body, link_requests, produce_body};
#[cfg(any(feature = "client", feature = "server"))]
pub use grpc::received::may_hold;
pub use position::Position;
pub use status::{decode_status_details, encode_status_details, grpc_status};
pub use topic::TopicSelector;
pub use trace_context::TraceContext;

/// Includes generated modules.
macro_rules! generated {
    ($($(#[$doc:meta])* $name:ident = $file:literal;)*) => {$(
        $(#[$doc])*
        #[allow(
            clippy::allow_attributes_without_reason,
            clippy::missing_errors_doc,
            clippy::too_many_lines,
            reason = "generated code; every call fails with a gRPC status"
        )]
        pub mod $name {
            include!($file);
        }
    )*};
}

generated! {
    /// Messages, enums and stubs of package `tidelog.v1`.
    v1 = "generated/tidelog.v1.rs";
    /// Messages and stubs of package `tidelog.peer.v1`, the API between the brokers of a cluster.
    peer = "generated/tidelog.peer.v1.rs";
    /// Messages and stubs of OpenTelemetry's protocol for traces.
    otlp = "generated/opentelemetry.proto.collector.trace.v1.rs";
}

/// The published API's descriptors, for gRPC reflection: an encoded `google.protobuf.FileDescriptorSet` with the
/// comments stripped.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/tidelog.v1.bin");

/// The descriptors of [`peer`], which reflection does not serve.
pub const PEER_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/tidelog.peer.v1.bin");
