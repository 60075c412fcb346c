//! The calls of administrators, which the broker's process implements.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidelog_broker::access::ClusterSecret;
use tidelog_broker::replicas::Node;
use tidelog_broker::reply_error::CallError;

use super::call::Call;
use super::codec::Writer;
use super::frames::{Closing, Header};

/// The future of an encoded response, or the reason to close the connection.
pub type Served<'a> = Result<BoxFuture<'a, Writer>, Closing>;

/// What this crate asks of the broker's process.
#[derive(Debug)]
pub struct Administration {
    /// Decodes and serves a request whose API has no handler in this crate.
    pub serve: for<'a> fn(&'a Call, &'a Header, Bytes) -> Served<'a>,
    /// Returns the cluster secret. A lone broker creates it if it is missing.
    pub cluster_secret: fn(&Node) -> BoxFuture<'_, Result<ClusterSecret, CallError>>,
}
