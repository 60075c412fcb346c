//! `ElectLeaders`. Clients send it to any broker, which asks each leader to transfer its leadership.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidelog_broker::access::permission::AlterCluster;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::admin::replicas::transfer_leadership::transfer_leadership;
use tidelog_broker::cluster::describe;
use tidelog_broker::replicas::Node;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::admin_client::AdminClient;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tokio::time::{Instant, timeout_at};

use crate::call::{Call, selector, topic_ref};
use crate::codec::elect_leaders::{PartitionResult, ReplicaElectionResult, Request, Response};
use crate::failure::{Failure, code};

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
const ELIGIBLE_LEADERS_NOT_AVAILABLE: i16 = 83;
const ELECTION_NOT_NEEDED: i16 = 84;

/// How many leaderships are transferred at a time. Each transfer is an election, and too many at once time out.
const TRANSFERS_MAX: usize = 16;

pub(super) async fn elect(call: &Call, request: Request) -> Response {
    let (node, election_type) = (&*call.node, request.election_type);
    let allowed =
        call.access_for(&request).await.permit::<AlterCluster>(()).map_err(Failure::from).and_then(|permit| {
            let unknown = || Failure { code: code(ErrorCode::InvalidRequest), message: None };
            [PREFERRED, UNCLEAN].contains(&election_type).then_some(permit).ok_or_else(unknown)
        });
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let (is_all, mut asked) = (request.topic_partitions.is_none(), BTreeMap::<String, BTreeSet<i32>>::new());
    for topic in request.topic_partitions.into_iter().flatten() {
        asked.entry(topic.topic).or_default().extend(topic.partitions);
    }
    if is_all && allowed.is_ok() {
        let state = node.metadata.state().borrow().clone();
        for topic in state.topics() {
            asked.insert(topic.name.to_string(), (0..).take(topic.partitions.len()).collect());
        }
    }
    let (mut elections, permit) = (Vec::new(), &allowed);
    for (topic, partitions) in &asked {
        elections.extend(partitions.iter().map(|number| async move {
            let permit = permit.as_ref().map_err(|failure| Failure { code: failure.code, message: None })?;
            let Some((leader, transfer)) = plan(node, election_type, topic, *number)? else {
                return Err(Failure { code: ELECTION_NOT_NEEDED, message: None });
            };
            let late = || Failure::new(ErrorCode::RequestTimedOut, "the leadership was not transferred in time");
            if Instant::now() >= deadline {
                return Err(late());
            }
            let transferred = timeout_at(deadline, ask(node, permit, leader, transfer)).await.map_err(|_| late())?;
            transferred.map_err(|message| Failure { code: PREFERRED_LEADER_NOT_AVAILABLE, message: Some(message) })
        }));
    }
    let mut outcomes = stream::iter(elections).buffered(TRANSFERS_MAX).collect::<Vec<_>>().await.into_iter();
    let results = asked.into_iter().map(|(topic, partitions)| {
        let results = partitions.into_iter().zip(outcomes.by_ref()).map(|(partition_id, outcome)| {
            let Failure { code: error_code, message: error_message } = Failure::of(outcome);
            PartitionResult { partition_id, error_code, error_message }
        });
        // As in Kafka, a request for all partitions lists only those that needed an election.
        let partition_result = results.filter(|result| !is_all || result.error_code != ELECTION_NOT_NEEDED).collect();
        ReplicaElectionResult { topic, partition_result }
    });
    let replica_election_results = results.filter(|result| !result.partition_result.is_empty()).collect();
    Response { error_code: Failure::of(allowed).code, replica_election_results, throttle_time_ms: 0 }
}

/// Returns the leader of a partition and the transfer to ask it for; `None` if the partition needs no election.
fn plan(
    node: &Node,
    election_type: i8,
    topic: &str,
    number: i32,
) -> Result<Option<(BrokerId, v1::TransferLeadershipRequest)>, Failure> {
    let state = node.metadata.state().borrow().clone();
    let found = state.select(&selector(topic)?).and_then(|topic| topic.partitions().nth(number.try_into().ok()?));
    let (identity, held) =
        found.ok_or_else(|| Failure::new(ErrorCode::UnknownTopicOrPartition, "the partition does not exist"))?;
    let partition = describe::partition(node, identity, held);
    let is_up = |id: &u32| node.is_up(BrokerId::new(*id));
    let failed = |code, message: &str| Err(Failure { code, message: Some(message.to_owned()) });
    match (partition.leader_id.filter(is_up), partition.replica_ids.first().copied().filter(is_up)) {
        (Some(_), _) if election_type == UNCLEAN => Ok(None),
        (None, _) if election_type == UNCLEAN => failed(
            ELIGIBLE_LEADERS_NOT_AVAILABLE,
            "only a majority of the replicas elects a leader; if it is lost, run: tidelog cluster recover",
        ),
        (None, _) => failed(PREFERRED_LEADER_NOT_AVAILABLE, "the partition has no leader now"),
        (_, None) => failed(PREFERRED_LEADER_NOT_AVAILABLE, "the preferred leader is offline"),
        (leader, preferred) if leader == preferred => Ok(None),
        (Some(leader), to_broker_id) => {
            let (topic, partition) = (Some(topic_ref(topic)), partition.partition);
            Ok(Some((BrokerId::new(leader), v1::TransferLeadershipRequest { topic, partition, to_broker_id })))
        }
    }
}

/// Asks a leader for a transfer. The error says why it has failed.
async fn ask(
    node: &Node,
    permit: &Permit<AlterCluster>,
    leader: BrokerId,
    transfer: v1::TransferLeadershipRequest,
) -> Result<(), String> {
    let preferred = transfer.to_broker_id;
    let response = if leader == node.config.node_id {
        transfer_leadership(node, permit, transfer).await.map_err(|error| error.to_string())?
    } else {
        let call = async { AdminClient::new(node.peers().channel(leader).await?).transfer_leadership(transfer).await };
        call.await
            .map_err(|status| format!("the leader, broker {leader}, has not answered: {}", status.message()))?
            .into_inner()
    };
    match response.result {
        Some(v1::transfer_leadership_response::Result::LeaderId(id)) if Some(id) == preferred => Ok(()),
        Some(v1::transfer_leadership_response::Result::LeaderId(id)) => Err(format!("broker {id} was elected instead")),
        Some(v1::transfer_leadership_response::Result::Error(error)) => Err(error.message),
        None => Err(format!("broker {leader} has sent no result")),
    }
}
