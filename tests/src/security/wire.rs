//! Makes any call with any token, without the retries of the client.

use std::fmt::Debug;

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::{StreamExt as _, stream};
use prost::Message;
use tidelog_grpc::calls::{CALLS, Call};
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::trust_client::TrustClient;
use tidelog_proto::security::crypto::keyed_hash;
use tokio::time::timeout;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use crate::running::PATIENCE;

/// A connection, and the token that its calls carry.
#[derive(Clone)]
pub(super) struct Caller {
    channel: Channel,
    token: Option<String>,
}

/// The requests of a call, and how to print its responses.
#[derive(Clone)]
pub(super) struct Sent {
    pub(super) call: &'static Call,
    requests: Vec<Bytes>,
    show: fn(Bytes) -> String,
}

/// How a call has ended. Each variant holds the text of the status or of the response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Unauthenticated(String),
    Refused(String),
    /// The handler has returned an error that is not about access.
    Failed(String),
    Served(String),
}

/// The responses of a call whose requests have not ended.
pub(super) struct Responses {
    stream: Result<Streaming<Bytes>, Status>,
    show: fn(Bytes) -> String,
}

/// Passes messages on as bytes.
struct Raw;

/// Returns a call with one request, whose responses are of type `R`. `path` ends with the service and the method.
pub(super) fn sent<R: Message + Default + Debug>(path: &str, request: &impl Message) -> Sent {
    let call = CALLS.iter().find(|call| format!(".{}/{}", call.service, call.method).ends_with(&format!(".{path}")));
    let show = |bytes| format!("{:?}", R::decode(bytes).unwrap());
    Sent { call: call.unwrap_or_else(|| panic!("no call is named {path}")), requests: Vec::new(), show }.then(request)
}

impl Sent {
    pub(super) fn then(mut self, request: &impl Message) -> Self {
        self.requests.push(request.encode_to_vec().into());
        self
    }
}

impl Caller {
    pub(super) async fn anonymous(address: &str) -> Self {
        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap();
        Self { channel, token: None }
    }

    pub(super) fn with(&self, token: &str) -> Self {
        Self { channel: self.channel.clone(), token: Some(token.to_owned()) }
    }

    /// Authenticates a new connection as broker 2, with this secret. Also returns whether broker 1 has accepted it.
    pub(super) async fn broker(address: &str, secret: &str) -> (Self, bool) {
        let caller = Self::anonymous(address).await;
        let (mut trust, nonce) = (TrustClient::new(caller.channel.clone()), Bytes::from_static(&[7; 32]));
        let request = peer::ChallengeRequest { broker_id: 2, to_broker_id: 1, nonce: nonce.clone() };
        let theirs = trust.challenge(request).await.unwrap().into_inner();
        let parts = [&[0, 0, 0, 2], &[0, 0, 0, 1], &nonce[..], &theirs.nonce, &[1], theirs.address.as_bytes()];
        let transcript = keyed_hash(b"tidelog transcript", &parts);
        let proof = keyed_hash(&keyed_hash(secret.trim().as_bytes(), &[b"tidelog caller"]), &[&transcript]);
        let is_accepted = trust.prove(peer::ProveRequest { proof: proof.to_vec().into() }).await.is_ok();
        (caller, is_accepted)
    }

    /// Makes a call, and returns the outcome of its first response.
    pub(super) async fn call(&self, sent: &Sent) -> Outcome {
        let stays_open = ["Fetch", "Join", "Consume"].contains(&sent.call.method);
        self.open(sent, stream::pending().take(stays_open.into())).await.next().await
    }

    /// Begins a call. Its requests continue with `more`.
    pub(super) async fn open(
        &self,
        sent: &Sent,
        more: impl stream::Stream<Item = Bytes> + Send + 'static,
    ) -> Responses {
        let mut request = Request::new(stream::iter(sent.requests.clone()).chain(more).boxed());
        if let Some(token) = &self.token {
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        }
        let path = format!("/{}/{}", sent.call.service, sent.call.method).parse().unwrap();
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.unwrap();
        let response = timeout(PATIENCE, grpc.streaming(request, path, Raw)).await.expect("the call begins");
        Responses { stream: response.map(tonic::Response::into_inner), show: sent.show }
    }
}

impl Responses {
    pub(super) async fn next(&mut self) -> Outcome {
        let received = match &mut self.stream {
            Ok(stream) => timeout(PATIENCE, stream.message()).await.expect("a response arrives"),
            Err(status) => Err(status.clone()),
        };
        let (text, is_error) = match received {
            Err(status) if status.code() == Code::Unauthenticated => {
                return Outcome::Unauthenticated(status.message().to_owned());
            }
            Err(status) => (format!("{:?}: {}", status.code(), status.message()), true),
            Ok(message) => {
                let text = message.map_or_default(self.show);
                let is_error = text.contains("Error {");
                (text, is_error)
            }
        };
        match is_error {
            true if text.contains("is not authorized to") => Outcome::Refused(text),
            true => Outcome::Failed(text),
            false => Outcome::Served(text),
        }
    }
}

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
