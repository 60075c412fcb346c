//! Reads the requests of a connection, and begins their responses.
//!
//! ```text
//! request   length i32 | key i16 | version i16 | correlation id i32 | client id | tagged fields | body
//! response  length i32 | correlation id i32 | tagged fields | body
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use tidelog_broker::limits::{ELEMENTS_MAX, ORDINARY_MESSAGE_BYTES_MAX};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::codec::{Api, Malformed, Reader, Wire as _, Writer, api_versions, incremental_alter_configs};
use super::error_codes::Answered;

/// The largest request, as in Kafka.
pub(crate) const REQUEST_BYTES_MAX: usize = 100 * 1024 * 1024;

/// The largest request of a client that has yet to authenticate.
pub(crate) const LOGIN_BYTES_MAX: usize = 64 * 1024;

/// The memory of a broker for all requests that are larger than a message of gRPC.
pub(crate) const LARGE_REQUESTS_BYTES: usize = 2 * REQUEST_BYTES_MAX;

/// The most elements of `IncrementalAlterConfigs`. MirrorMaker 2 names every config of every topic in one request, and
/// a cluster may have 10,000 topics.
const CONFIG_ELEMENTS_MAX: usize = 10_000 * 40;

/// Beyond [`ELEMENTS_MAX`], it needs this many bytes for each element, so that a small request cannot take much memory.
const CONFIG_ELEMENT_BYTES: usize = 16;

/// The bytes of a request.
pub(crate) struct Frame {
    pub(crate) bytes: Bytes,
    /// The share of [`LARGE_REQUESTS_BYTES`], if the request is large.
    pub(crate) room: Option<OwnedSemaphorePermit>,
}

/// The header of a request.
#[derive(Clone, Debug)]
pub struct Header {
    pub key: i16,
    pub version: i16,
    correlation_id: i32,
    pub(crate) client_id: String,
}

/// Why the broker closes a connection. Kafka's protocol has no response for these errors.
#[derive(Debug, thiserror::Error)]
pub enum Closing {
    /// The client has disconnected or is idle, or the broker stops.
    #[error("the connection has ended")]
    Ended,
    #[error("a request has {0} bytes, outside of the limits")]
    Length(i32),
    #[error("a request did not arrive in time")]
    Late,
    #[error("a request is malformed: {0}")]
    Malformed(#[from] Malformed),
    #[error("a request of {api} has more than {limit} topics, partitions or other elements; split it")]
    Elements { api: &'static str, limit: usize },
    #[error("API {key} is not supported in version {version}")]
    Unsupported { key: i16, version: i16 },
    #[error("{0}")]
    Unauthenticated(String),
    #[error("a batch with acks=0 was refused: {0}")]
    Unacknowledged(String),
}

impl From<io::Error> for Closing {
    fn from(_: io::Error) -> Self {
        Self::Ended
    }
}

/// The limits for the next request.
pub(crate) struct Limits {
    pub(crate) bytes_max: usize,
    /// The time until the request begins.
    pub(crate) idle: Duration,
    /// The time from its length until its end.
    pub(crate) transfer: Duration,
}

/// Reads a request. Not cancel safe.
pub(crate) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    limits: Limits,
    large_requests: &Arc<Semaphore>,
) -> Result<Frame, Closing> {
    let declared = timeout(limits.idle, stream.read_i32()).await.map_err(|_| Closing::Ended)??;
    let length = usize::try_from(declared).ok().filter(|length| *length <= limits.bytes_max);
    let length = length.ok_or(Closing::Length(declared))?;
    let mut room = None;
    if length > ORDINARY_MESSAGE_BYTES_MAX {
        room = Arc::clone(large_requests).acquire_many_owned(declared.unsigned_abs()).await.ok();
    }
    let mut bytes = BytesMut::with_capacity(length).limit(length);
    let rest = async {
        while bytes.has_remaining_mut() {
            if stream.read_buf(&mut bytes).await? == 0 {
                return Err(Closing::Ended);
            }
        }
        Ok(())
    };
    timeout(limits.transfer, rest).await.map_err(|_| Closing::Late)??;
    Ok(Frame { bytes: bytes.into_inner().freeze(), room })
}

impl Header {
    /// Reads the part of the header that all versions share. Returns the rest too.
    pub(crate) fn read(bytes: Bytes) -> Result<(Self, Bytes), Malformed> {
        let mut from = Reader::new(bytes, 0, false);
        let (key, version, correlation_id) = (from.read()?, from.read()?, from.read()?);
        let mut client_id = from.read::<Option<String>>()?.unwrap_or_default();
        client_id.retain(|character| !character.is_control());
        Ok((Self { key, version, correlation_id, client_id }, from.bytes))
    }

    /// Decodes the rest of a request. Like Kafka, ignores bytes after its end.
    pub fn request<R: Api>(&self, rest: Bytes) -> Result<R, Closing> {
        if !R::VERSIONS.contains(&self.version) {
            return Err(Closing::Unsupported { key: self.key, version: self.version });
        }
        let mut from = Reader::new(rest, self.version, self.version >= R::FLEXIBLE);
        if R::KEY == incremental_alter_configs::Request::KEY {
            from.elements_left = (from.bytes.len() / CONFIG_ELEMENT_BYTES).clamp(ELEMENTS_MAX, CONFIG_ELEMENTS_MAX);
        }
        let limit = from.elements_left;
        from.end_struct().and_then(|()| from.read()).map_err(|error| match error {
            Malformed::Elements => Closing::Elements { api: R::NAME, limit },
            error => error.into(),
        })
    }

    /// Encodes the response, with the error codes of its API.
    pub fn response<R: Answered>(&self, response: &R::Response) -> Writer {
        let mut to = Writer::new(self.version, self.version >= R::FLEXIBLE);
        to.error_code = |code| R::CODES.sent(code);
        self.correlation_id.write(&mut to);
        // A client must be able to read this header before it knows the broker's versions.
        if R::KEY != api_versions::Request::KEY {
            to.end_struct();
        }
        response.write(&mut to);
        to.framed()
    }
}
