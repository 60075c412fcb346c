//! Lets new brokers with the same `join` create one cluster, so that all of them can have the same configs.
//!
//! The broker with the lowest ID creates the cluster, but only once every broker in `join` has answered that it is new
//! too. Silence never counts, so a broker that has lost its data directory cannot create a second cluster.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use http::{Request, Response};
use tidelog_broker::data_plane::DataPlane;
use tidelog_port::listener::{connections, places};
use tidelog_port::platform::Port;
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_proto::api::peer;
use tidelog_proto::api::peer::peer_client::PeerClient;
use tidelog_raft::metadata::Address;
use tidelog_raft::peers::Connector;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::transport::Server;
use tonic_prost::ProstCodec;
use tower::service_fn;

/// The only call that a new broker serves.
const DESCRIBE_PATH: &str = "/tidelog.peer.v1.Peer/Describe";

/// The largest request of that call. Any caller may send it.
const REQUEST_BYTES_MAX: usize = 4096;

/// How long a broker may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two rounds of questions.
const RETRY: Duration = Duration::from_millis(250);

/// How often a broker logs that it is still waiting.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How a new broker gets its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It creates the cluster.
    Founder,
    /// It joins a cluster that exists.
    Joiner,
}

/// What the broker at an address in `join` has answered, or why it has not.
type Answer = (Address, Result<peer::DescribeResponse, String>);

/// Waits, without a timeout, until this broker may create the cluster or another one has done so. Meanwhile it tells
/// the callers of `port` that it is new. The data directory must be new, and `join` must name `me`. `requires_logins`
/// says whether a cluster that this broker creates would.
pub async fn decide(
    port: Arc<dyn Port>,
    plane: &Arc<DataPlane>,
    tls: Option<Arc<Acceptor>>,
    connector: &Connector,
    me: &Address,
    requires_logins: bool,
) -> Role {
    let mut join = plane.config.join.clone();
    join.sort();
    join.dedup();
    let new_broker = peer::NewBroker { address: me.to_string(), join: join.iter().map(Address::to_string).collect() };
    let own = Arc::new(peer::DescribeResponse {
        broker_id: plane.config.node_id.get(),
        requires_authentication: requires_logins,
        new_broker: Some(new_broker),
        ..Default::default()
    });
    join.retain(|address| address != me);
    tokio::select! {
        role = ask_until_decided(connector, &join, &own) => role,
        never = serve(port, plane, tls, Arc::downgrade(&own)) => match never {},
    }
}

async fn ask_until_decided(connector: &Connector, others: &[Address], own: &peer::DescribeResponse) -> Role {
    let mut logged_at: Option<Instant> = None;
    loop {
        let answers = join_all(others.iter().map(|address| ask(connector, address))).await;
        let reason = match judge(own, &answers) {
            Ok(role) => return role,
            Err(reason) => reason,
        };
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at = Some(Instant::now());
            tracing::warn!(reason, "waiting for a broker that belongs to a cluster, or for all in --join to be new");
        }
        sleep(RETRY).await;
    }
}

async fn ask(connector: &Connector, address: &Address) -> Answer {
    let call =
        async { PeerClient::new(connector.channel(address).await?).describe(peer::DescribeRequest::default()).await };
    let answer = match timeout(ANSWER_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("no answer".to_owned()),
    };
    (address.clone(), answer)
}

/// Returns the role of this broker, or why it must wait.
fn judge(own: &peer::DescribeResponse, answers: &[Answer]) -> Result<Role, String> {
    if answers.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|answer| answer.new_broker.is_none())) {
        return Ok(Role::Joiner);
    }

    let own_join = own.new_broker.as_ref().map(|own| &own.join);
    let mut ids = BTreeMap::from([(own.broker_id, "this broker".to_owned())]);
    let mut reasons = Vec::new();
    for (address, answer) in answers {
        let problem = match answer {
            Err(reason) => reason.clone(),
            Ok(peer::DescribeResponse { new_broker: None, .. }) => continue,
            Ok(peer::DescribeResponse { broker_id, requires_authentication, new_broker: Some(other), .. }) => {
                // Another name may lead to any broker, as that of a load balancer does, and so proves nothing.
                if other.address != address.as_str() {
                    format!("it advertises {}, so --join must name that address", other.address)
                } else if Some(&other.join) != own_join {
                    format!("its --join is different: {}", other.join.join(","))
                } else if *requires_authentication != own.requires_authentication {
                    // Otherwise the IDs would decide whether the cluster is open.
                    "only one of it and this broker has an admin_password_file".to_owned()
                } else if let Some(holder) = ids.insert(*broker_id, address.to_string()) {
                    format!("it has the same --node-id as {holder}: {broker_id}")
                } else {
                    continue;
                }
            }
        };
        reasons.push(format!("{address}: {problem}"));
    }
    if !reasons.is_empty() {
        return Err(reasons.join("; "));
    }

    match ids.first_key_value() {
        Some((lowest, address)) if *lowest != own.broker_id => Err(format!("{address} will create the cluster")),
        _ => Ok(Role::Founder),
    }
}

/// Serves the port until the future is dropped. A connection can outlive that, so it holds the description weakly: a
/// broker that has decided must never say that it is new.
async fn serve(
    port: Arc<dyn Port>,
    plane: &Arc<DataPlane>,
    tls: Option<Arc<Acceptor>>,
    own: Weak<peer::DescribeResponse>,
) -> Infallible {
    let incoming = connections(Box::new(port), Arc::clone(plane), places(plane), tls);
    let service = service_fn(move |request| respond(request, Weak::clone(&own)));
    if let Err(error) = Server::builder().serve_with_incoming_shutdown(service, incoming, pending()).await {
        tracing::error!(%error, "failed to serve the other new brokers");
    }
    pending().await
}

async fn respond(request: Request<Body>, own: Weak<peer::DescribeResponse>) -> Result<Response<Body>, Infallible> {
    let waiting = || Status::unavailable("the broker is new, and waits for the other brokers in its --join");
    if request.uri().path() != DESCRIBE_PATH {
        return Ok(waiting().into_http());
    }
    let describe = service_fn(|_: tonic::Request<peer::DescribeRequest>| {
        ready(own.upgrade().map(|own| tonic::Response::new(Arc::unwrap_or_clone(own))).ok_or_else(waiting))
    });
    let mut grpc = Grpc::new(ProstCodec::default()).max_decoding_message_size(REQUEST_BYTES_MAX);
    Ok(grpc.unary(describe, request).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(broker_id: u32, address: &str, join: &[&str]) -> peer::DescribeResponse {
        let join = join.iter().map(ToString::to_string).collect();
        let new_broker = Some(peer::NewBroker { address: address.to_owned(), join });
        peer::DescribeResponse { broker_id, new_broker, ..Default::default() }
    }

    const ALL: [&str; 3] = ["a:1", "b:1", "c:1"];

    /// Judges for the broker at `a:1`, when the one at `b:1` is new and has the ID 2.
    fn judged(own_id: u32, third: Result<peer::DescribeResponse, String>) -> Result<Role, String> {
        let address = |text| Address::new(text).unwrap();
        judge(&new(own_id, "a:1", &ALL), &[(address("b:1"), Ok(new(2, "b:1", &ALL))), (address("c:1"), third)])
    }

    #[test]
    fn only_the_lowest_id_creates_the_cluster() {
        assert_eq!(judged(1, Ok(new(3, "c:1", &ALL))), Ok(Role::Founder));
        assert_eq!(judged(4, Ok(new(3, "c:1", &ALL))), Err("b:1 will create the cluster".to_owned()));
    }

    #[test]
    fn one_broker_with_a_cluster_is_enough_to_join() {
        let member = peer::DescribeResponse { cluster_id: vec![7; 16].into(), broker_id: 3, ..Default::default() };
        assert_eq!(judged(1, Ok(member)), Ok(Role::Joiner));
    }

    #[test]
    fn silence_and_differing_configs_create_no_cluster() {
        for (third, reason) in [
            (Err("no answer".to_owned()), "c:1: no answer"),
            (Ok(new(2, "b:1", &ALL)), "c:1: it advertises b:1, so --join must name that address"),
            (Ok(new(3, "c:1", &ALL[1..])), "c:1: its --join is different: b:1,c:1"),
            (
                Ok(peer::DescribeResponse { requires_authentication: true, ..new(3, "c:1", &ALL) }),
                "c:1: only one of it and this broker has an admin_password_file",
            ),
            (Ok(new(1, "c:1", &ALL)), "c:1: it has the same --node-id as this broker: 1"),
        ] {
            assert_eq!(judged(1, third), Err(reason.to_owned()));
        }
    }
}
