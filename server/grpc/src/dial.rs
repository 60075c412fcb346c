//! The calling side of the authentication between brokers. `trust` describes the protocol.

pub mod start_error;

use std::sync::Arc;
use std::time::Duration;

use chacha20poly1305::aead::Aead as _;
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305};
use futures_util::FutureExt;
use tidelog_broker::access::cluster_secret::{ClusterSecret, Purpose};
use tidelog_broker::access::gate::{Gate, Requirement};
use tidelog_broker::access::tokens::JoinToken;
use tidelog_broker::config::BrokerConfig;
use tidelog_port::tls::dialer::Dialer;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::trust_client::TrustClient;
use tidelog_proto::ids::BrokerId;
use tidelog_proto::security::Secret;
use tidelog_proto::security::crypto::{is_equal, keyed_hash, random};
use tidelog_raft::metadata::Address;
use tidelog_raft::peers::Connector;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::dial::start_error::SecurityStartError;

/// The timeout for connecting to a broker and authenticating.
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout for redeeming a join token, which changes the metadata.
const REDEEM_TIMEOUT: Duration = Duration::from_secs(15);

/// The pause between two rounds of attempts to redeem a join token.
const REDEEM_RETRY: Duration = Duration::from_secs(1);

/// Returns a connector that uses TLS as `dialer` does; `plain` if TLS is off.
pub fn over(dialer: &Dialer, plain: Connector) -> Connector {
    if dialer.is_plain() {
        return plain;
    }
    let dialer = dialer.clone();
    Connector::over(move |address| Box::pin(dialer.clone().connect(address)))
}

/// Returns a connector that authenticates each connection to a known broker, if this broker has a secret.
pub fn authenticating(gate: &Arc<Gate>, connector: Connector) -> Connector {
    let gate = Arc::clone(gate);
    Connector::authenticating(move |endpoint, to| {
        let Some(to) = to.filter(|_| gate.secret.get().is_some()) else { return connector.open(endpoint, to) };
        let (gate, connector) = (Arc::clone(&gate), connector.clone());
        let authenticated = async move { authenticate(&gate, &connector, endpoint, to).await };
        let late = |_| Err(Status::deadline_exceeded("no answer in time"));
        timeout(AUTHENTICATION_TIMEOUT, authenticated).map(move |result| result.unwrap_or_else(late)).boxed()
    })
}

/// The result of a handshake.
enum Handshake {
    Done(Channel),
    /// The broker advertises another address. A stranger at the first one may have passed the challenge on.
    Elsewhere(Address),
}

async fn authenticate(gate: &Gate, connector: &Connector, endpoint: Endpoint, to: BrokerId) -> Result<Channel, Status> {
    let address = match handshake(gate, connector, endpoint, to).await? {
        Handshake::Done(channel) => return Ok(channel),
        Handshake::Elsewhere(address) => address,
    };
    match handshake(gate, connector, Connector::endpoint(&address)?, to).await? {
        Handshake::Done(channel) => Ok(channel),
        Handshake::Elsewhere(other) => Err(Status::unavailable(format!("broker {to} has moved to {other}"))),
    }
}

async fn handshake(gate: &Gate, connector: &Connector, endpoint: Endpoint, to: BrokerId) -> Result<Handshake, Status> {
    let called = endpoint.uri().authority().map_or_default(ToString::to_string);
    let agent = format!("tidelog-broker/{:032x}", u128::from_be_bytes(random()));
    let endpoint = endpoint.user_agent(agent).map_err(|error| Status::internal(error.to_string()))?;
    let channel = connector.open(endpoint, Some(to)).await?;
    let mut client = TrustClient::new(channel.clone());
    let (broker_id, nonce) = (gate.config.node_id.get(), random::<32>().to_vec().into());
    let request = peer::ChallengeRequest { broker_id, to_broker_id: to.get(), nonce };
    let response = client.challenge(request.clone()).await?.into_inner();
    let transcript = transcript(&request, &response);
    let keys =
        gate.secret.get().into_iter().flat_map(|it| it.keys(Purpose::ReceiverProof).zip(it.keys(Purpose::CallerProof)));
    for (receiver, caller) in keys {
        let expected = keyed_hash(&*receiver, &[&transcript]);
        if response.proofs.iter().any(|proof| is_equal(proof, &expected)) {
            if response.required {
                gate.remember(Requirement::Secret);
            }
            if response.address != called {
                let address = Address::new(response.address).map_err(|error| Status::internal(error.to_string()))?;
                return Ok(Handshake::Elsewhere(address));
            }
            client.prove(peer::ProveRequest { proof: keyed_hash(&*caller, &[&transcript]).to_vec().into() }).await?;
            return Ok(Handshake::Done(channel));
        }
    }
    if response.required || gate.requirement() >= Requirement::Secret {
        let message = format!("broker {to} does not have the same cluster secret as this broker");
        return Err(Status::unauthenticated(message));
    }
    Ok(Handshake::Done(channel))
}

/// Returns the hash of what both proofs cover.
pub fn transcript(request: &peer::ChallengeRequest, response: &peer::ChallengeResponse) -> [u8; 32] {
    let ids = [request.broker_id, request.to_broker_id].map(u32::to_be_bytes);
    let (required, address) = ([u8::from(response.required)], response.address.as_bytes());
    keyed_hash(b"tidelog transcript", &[&ids[0], &ids[1], &request.nonce, &response.nonce, &required, address])
}

/// Exchanges a join token for the cluster secret at one of the brokers in `join`. Retries until one of them decides.
pub async fn redeem(
    config: &BrokerConfig,
    plain: &Connector,
    me: &Address,
    text: &Secret,
) -> Result<ClusterSecret, SecurityStartError> {
    let refused = |reason: &str| SecurityStartError::JoinToken(reason.to_owned());
    let token = JoinToken::read(text).ok_or_else(|| refused("this is not the output of tidelog cluster join-token"))?;
    if config.join.is_empty() {
        return Err(refused("the token needs --join with the address of a broker"));
    }
    let connector = over(&Dialer::new(config.tls, vec![token.authority.clone().into()])?, plain.clone());
    let (token_id, broker_id) = (token.id, config.node_id.get());
    let request = peer::RedeemRequest { token_id, broker_id, proof: token.proof(broker_id).to_vec().into() };
    for round in 0_u64.. {
        for address in config.join.iter().filter(|address| *address != me) {
            let call = async { TrustClient::new(connector.channel(address).await?).redeem(request.clone()).await };
            match timeout(REDEEM_TIMEOUT, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
                Ok(response) => {
                    return unseal(&token, response.get_ref()).ok_or_else(|| refused("the answer is forged"));
                }
                Err(status) if status.code() == Code::Unauthenticated => {
                    return Err(refused(status.message()));
                }
                Err(status) if round % 10 == 0 => {
                    let reason =
                        std::error::Error::source(&status).map_or_else(String::new, |source| format!(": {source:?}"));
                    let reason = format!("{}{reason}", status.message());
                    tracing::warn!(%address, reason, "waiting to redeem the join token");
                }
                Err(_) => {}
            }
        }
        sleep(REDEEM_RETRY).await;
    }
    Err(refused("no broker has answered"))
}

fn unseal(token: &JoinToken, response: &peer::RedeemResponse) -> Option<ClusterSecret> {
    let nonce = <[u8; 24]>::try_from(response.nonce.as_ref()).ok()?;
    let text = XChaCha20Poly1305::new(&(*token.sealing_key()).into()).decrypt(&nonce.into(), response.sealed.as_ref());
    ClusterSecret::parse(&Secret::new(String::from_utf8(text.ok()?).ok()?))
}
