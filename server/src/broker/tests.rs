//! What clients see while the parts of a broker stop.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_client::{Client, ErrorCode, NewTopic};
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tidelog_proto::api::{decode_status_details, v1};
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::Channel;

use super::Broker;
use crate::TestCluster;

const PATIENCE: Duration = Duration::from_secs(60);

/// Opens the stream of a member of `emails`, and probes it.
async fn join(broker: &Broker, member_id: &str) -> Streaming<v1::ConsumeResponse> {
    let open = v1::ConsumeOpen { queue: "emails".to_owned(), member_id: member_id.to_owned(), ..Default::default() };
    let steps = [Step::Open(open), Step::Settle(v1::Settlements::default())];
    let requests = stream::iter(steps.map(|step| v1::ConsumeRequest { step: Some(step) })).chain(stream::pending());
    let channel = Channel::from_shared(format!("http://{}", broker.address())).unwrap().connect_lazy();
    QueuesClient::new(channel).consume(requests).await.unwrap().into_inner()
}

/// Returns the code of the error that ends a stream.
async fn final_error(mut responses: Streaming<v1::ConsumeResponse>) -> Option<ErrorCode> {
    loop {
        if let Err(status) = timeout(PATIENCE, responses.next()).await.expect("the stream ends")? {
            return decode_status_details(status.details().to_vec().into())?.known_code();
        }
    }
}

/// A broker whose tasks ended before its streams reported its queues as deleted, which ended their consumers.
#[tokio::test]
async fn a_stopping_broker_sends_the_members_of_a_queue_elsewhere() {
    let cluster = TestCluster::start(1).await.unwrap();
    let client = Client::connect(cluster.bootstrap()).await.unwrap();
    client.admin().create_topic(NewTopic::new("orders")).await.unwrap();
    client.queue("emails").topic("orders").open().await.unwrap();
    let broker = cluster.broker(1).unwrap();
    let mut early = join(broker, "early").await;
    early.message().await.expect("the member joins");

    let stopped = timeout(PATIENCE, Arc::clone(&broker.node).stop()).await.expect("the tasks end");
    assert!(stopped.is_err(), "the listener still uses the node");

    let late = join(broker, "late").await;
    assert_eq!([final_error(early).await, final_error(late).await], [Some(ErrorCode::LeaderNotAvailable); 2]);
}
