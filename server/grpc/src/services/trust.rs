//! The gRPC service `tidelog.peer.v1.Trust`: brokers prove to each other that they know the cluster secret.
//!
//! ```text
//! caller    Challenge: both broker IDs, nonce
//! receiver  nonce, advertised address, HMAC(receiver key, transcript)
//! caller    Prove: HMAC(caller key, transcript)
//! ```
//!
//! The two keys differ, so a proof cannot be reflected. The caller sends its proof only to the advertised address, so a
//! stranger at a broker's former address cannot relay it. Against an attacker that can change packets, only
//! `tls = required` protects an authenticated connection.

use std::net::IpAddr;
use std::sync::Arc;

use chacha20poly1305::aead::Aead as _;
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use tidelog_broker::access::Access;
use tidelog_broker::access::audit::Kind;
use tidelog_broker::access::cluster_secret::Purpose;
use tidelog_broker::access::gate::{Requirement, UNREGISTERED, not_ready};
use tidelog_broker::access::identity::Identity;
use tidelog_broker::access::permission::AlterSecurity;
use tidelog_broker::access::tokens::JoinToken;
use tidelog_broker::clock::now_ms;
use tidelog_broker::cluster::change;
use tidelog_broker::connections::Caller;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::replicas::Node;
use tidelog_broker::security::change::CONFIRM_TIMEOUT;
use tidelog_proto::api::peer::trust_server::{Trust, TrustServer};
use tidelog_proto::api::{peer, v1};
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::crypto::{is_equal, keyed_hash, random};
use tidelog_raft::metadata::MetadataCommand;
use tidelog_raft::metadata::security::SecurityCommand;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::access_layer::{access_of, user_agent};
use crate::dial::transcript;
use crate::status::status;

/// Implements `tidelog.peer.v1.Trust`.
#[derive(Debug)]
pub struct TrustService {
    node: Arc<Node>,
}

impl TrustService {
    pub fn server(node: Arc<Node>) -> TrustServer<Self> {
        TrustServer::new(Self { node })
    }

    /// Records a failed authentication, and returns its status.
    fn refuse(&self, address: IpAddr, call: &'static str, message: &str) -> Status {
        self.node.plane.gate.record_login(Kind::Unauthenticated, None, address, call, message);
        status(v1::Error::new(ErrorCode::AuthenticationFailed, message))
    }
}

/// Returns the connection of a request.
pub fn origin<T>(request: &Request<T>) -> Result<Arc<Origin>, Status> {
    let caller = request.extensions().get::<Caller>();
    caller.map(|caller| Arc::clone(&caller.origin)).ok_or_else(|| Status::internal("the connection is unknown"))
}

impl Trust for TrustService {
    async fn challenge(
        &self,
        request: Request<peer::ChallengeRequest>,
    ) -> Result<Response<peer::ChallengeResponse>, Status> {
        let (gate, me, meant) = (&self.node.plane.gate, self.node.config.node_id, request.get_ref().to_broker_id);
        if meant != me.get() {
            return Err(Status::not_found(format!("this is broker {me}, not {meant}")));
        }
        let mut response = peer::ChallengeResponse {
            nonce: random::<32>().to_vec().into(),
            proofs: Vec::new(),
            required: gate.requirement() >= Requirement::Secret,
            address: self.node.address.to_string(),
        };
        let transcript = transcript(request.get_ref(), &response);
        *origin(&request)?.transcript.lock() = Some(transcript);
        let keys = gate.secret.get().into_iter().flat_map(|secret| secret.keys(Purpose::ReceiverProof));
        response.proofs.extend(keys.map(|key| keyed_hash(&*key, &[&transcript]).to_vec().into()));
        Ok(Response::new(response))
    }

    async fn prove(&self, request: Request<peer::ProveRequest>) -> Result<Response<peer::ProveResponse>, Status> {
        let (origin, secret) = (origin(&request)?, self.node.plane.gate.secret.get());
        let transcript = origin.transcript.lock().take();
        let is_proven = secret.zip(transcript).is_some_and(|(secret, transcript)| {
            secret
                .keys(Purpose::CallerProof)
                .any(|key| is_equal(&keyed_hash(&*key, &[&transcript]), &request.get_ref().proof))
        });
        if !is_proven {
            return Err(self.refuse(origin.address, "Prove", "the proof of the cluster secret is invalid"));
        }
        origin.trust(user_agent(request.metadata().as_ref()));
        Ok(Response::new(peer::ProveResponse {}))
    }

    async fn redeem(&self, request: Request<peer::RedeemRequest>) -> Result<Response<peer::RedeemResponse>, Status> {
        let (address, gate) = (origin(&request)?.address, &self.node.plane.gate);
        let peer::RedeemRequest { token_id: id, broker_id, proof } = request.into_inner();
        let proven = gate.secret.get().and_then(|secret| {
            let mut tokens = secret.keys(Purpose::JoinToken).map(|key| JoinToken::of(id, &key, Vec::new()));
            Some((secret, tokens.find(|token| is_equal(&token.proof(broker_id), &proof))?))
        });
        let (secret, token) =
            proven.ok_or_else(|| self.refuse(address, "Redeem", "the join token is not of this cluster"))?;
        if !gate.is_current() {
            return Err(status(not_ready(UNREGISTERED)));
        }
        let command = SecurityCommand::RedeemJoinToken { id, broker_id: BrokerId::new(broker_id), now_ms: now_ms() };
        let permit = Access::own(gate).permit::<AlterSecurity>(()).map_err(status)?;
        match change::apply(&self.node, &permit, &MetadataCommand::Security(command), false).await {
            Ok(()) => {}
            Err(error) if error.retriable => return Err(status(error)),
            Err(error) => return Err(self.refuse(address, "Redeem", &error.message)),
        }
        gate.record_login(
            Kind::Login,
            None,
            address,
            "Redeem",
            &format!("broker {broker_id} has received the cluster secret"),
        );
        let nonce = random::<24>();
        let sealed = XChaCha20Poly1305::new(&(*token.sealing_key()).into())
            .encrypt(&nonce.into(), secret.text().expose().as_bytes());
        let sealed = sealed.map_err(|_| Status::internal("the cluster secret cannot be encrypted"))?;
        Ok(Response::new(peer::RedeemResponse { nonce: nonce.to_vec().into(), sealed: sealed.into() }))
    }

    async fn confirm(&self, request: Request<peer::ConfirmRequest>) -> Result<Response<peer::ConfirmResponse>, Status> {
        let authenticated = *access_of(&self.node.plane.gate, &request).identity() == Identity::Broker;
        let (mut state, version) = (self.node.metadata.state(), request.get_ref().metadata_version);
        let applied = timeout(CONFIRM_TIMEOUT, state.wait_for(|state| state.metadata_version().get() >= version)).await;
        applied.map(drop).map_err(|_| Status::deadline_exceeded("the change has not arrived"))?;
        tidelog_broker::security::files::remember_requirement(&self.node).await;
        Ok(Response::new(peer::ConfirmResponse { authenticated }))
    }
}
