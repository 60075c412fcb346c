//! A member that sends each ack in its own message. It uses gRPC directly, because the client crate combines acks.

use std::sync::Arc;

use futures_util::stream;
use tidelog_benches::Outcome;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::consume_request::Step;
use tidelog_proto::api::v1::queues_client::QueuesClient;
use tokio::sync::mpsc;
use tonic::transport::Endpoint;

use super::workers::{PREFETCH, Progress};

/// Maximum number of unsent requests: an ack and a grant of credit for each record.
const REQUESTS_MAX: usize = 2 * PREFETCH;

/// Receives and acks records until the stream fails. For each ack that the broker confirms, allows it to push one more
/// record.
pub(super) async fn work(address: String, queue: String, progress: Arc<Progress>) -> Outcome<()> {
    let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await?;
    let (sender, mut requests) = mpsc::channel(REQUESTS_MAX);
    let send = |step| sender.send(v1::ConsumeRequest { step: Some(step) });
    let member_id = tokio::task::id().to_string();
    send(Step::Open(v1::ConsumeOpen { queue, member_id, ..Default::default() })).await?;
    let (mut credit, mut sequence) = (PREFETCH as u64, 0);
    send(Step::CreditRecords(credit)).await?;
    let requests = stream::poll_fn(move |context| requests.poll_recv(context));
    let mut responses = QueuesClient::new(channel).consume(requests).await?.into_inner();
    while let Some(response) = responses.message().await? {
        if let Some(refused) = response.settled.iter().find_map(|result| result.refused.first()) {
            return Err(format!("the broker refused an ack: {refused:?}").into());
        }
        if !response.settled.is_empty() {
            progress.confirm(response.settled.len());
            credit += response.settled.len() as u64;
            send(Step::CreditRecords(credit)).await?;
        }
        for delivered in response.records {
            let accept = v1::Settlement {
                partition: delivered.partition,
                offset: delivered.record.ok_or("a delivery has no record")?.offset,
                count: 1,
                lock_id: delivered.lock_id,
                outcome: Some(v1::settlement::Outcome::Accept(v1::Accept::default())),
                ..Default::default()
            };
            sequence += 1;
            send(Step::Settle(v1::Settlements { sequence, items: vec![accept] })).await?;
        }
    }
    Err("the broker ended the stream".into())
}
