//! Messages from a client that claims to be a broker. Brokers trust valid messages from their peers; invalid messages
//! must have no effect.

use bytes::Bytes;
use futures_util::stream;
use tidelog_proto::api::peer::peer_client::PeerClient;
use tidelog_proto::api::peer::request::Message;
use tidelog_proto::api::{peer, v1};
use tidelog_proto::error_code::ErrorCode;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::host::{Host, PLAIN, by_name};
use super::row::Row;
use super::seen::{Seen, answered, body, call};

/// More elements than one request may have. The elements are tiny, so the message stays within the size limit.
const ELEMENTS: usize = 200_001;

pub(super) fn rows() -> Vec<Row> {
    [introductions(), requests(), states(), logs(), proposals()].into_iter().flatten().collect()
}

fn client(host: &Host) -> PeerClient<Channel> {
    PeerClient::new(host.channel())
}

/// Returns a peer handshake from an unknown broker, filled with everything that an ordinary client can find out.
async fn introduction(host: &Host) -> Result<peer::Introduction, Status> {
    let described = client(host).describe(peer::DescribeRequest::default()).await?.into_inner();
    Ok(peer::Introduction {
        cluster_id: described.cluster_id,
        broker_id: 77,
        directory_id: Bytes::from_static(&[7; 16]),
        boot_counter: 1,
        boot_id: Bytes::from_static(&[8; 16]),
        to_broker_id: described.broker_id,
        ..Default::default()
    })
}

/// Returns a peer request that is addressed to the broker's replica of partition 0 of `PLAIN`.
async fn request(host: &Host, message: Option<Message>) -> Result<peer::Request, Status> {
    let request = v1::DescribeTopicsRequest { topics: vec![by_name(PLAIN)] };
    let described = host.admin().describe_topics(request).await?.into_inner().results.remove(0);
    let Some(v1::describe_topics_result::Result::Topic(topic)) = described.result else { panic!("{described:?}") };
    // The replica ID of the first replica on broker 1.
    let to_replica = 1 << 32 | 1;
    Ok(peer::Request { request_id: 5, topic_id: topic.topic_id, partition: 0, to_replica, message })
}

/// Opens a broker-to-broker stream, and sends the handshake (`introduction`) and then the requests. Returns the result
/// of the last message.
async fn link(
    host: &Host,
    introduction: Option<peer::Introduction>,
    requests: Vec<peer::Request>,
) -> Result<Seen, Status> {
    let first = peer::Requests { introduction, requests: Vec::new() };
    let rest = (!requests.is_empty()).then_some(peer::Requests { introduction: None, requests });
    let mut answers = client(host).link(stream::iter([first].into_iter().chain(rest))).await?.into_inner();
    let mut seen = Seen::Nothing;
    while let Some(message) = answers.message().await? {
        if message.answers.iter().any(|answer| answer.message.is_some()) {
            seen = Seen::Answered;
        }
    }
    Ok(seen)
}

fn introductions() -> Vec<Row> {
    type Change = fn(&mut peer::Introduction);
    let refused = || Seen::Status(Code::FailedPrecondition);
    let changes: [(&str, Change, Seen); 8] = [
        ("of an unknown broker", |_| {}, Seen::Nothing),
        ("of another cluster", |it| it.cluster_id = Bytes::from_static(&[9; 16]), refused()),
        ("of a cluster id of 15 bytes", |it| it.cluster_id = it.cluster_id.slice(1..), refused()),
        ("of a directory id without bytes", |it| it.directory_id = Bytes::new(), refused()),
        ("to another broker", |it| it.to_broker_id = u32::MAX, Seen::Status(Code::NotFound)),
        ("of this broker itself, from another directory", |it| it.broker_id = it.to_broker_id, refused()),
        ("of the largest numbers", |it| (it.broker_id, it.boot_counter) = (u32::MAX, u64::MAX), Seen::Nothing),
        ("of the highest metadata version", |it| it.registered_version = u64::MAX, Seen::Nothing),
    ];
    let rows = changes.into_iter().map(|(what, change, must)| {
        Row::new(format!("Link with an introduction {what}"), must, async move |host: &Host| {
            let mut introduction = introduction(host).await?;
            change(&mut introduction);
            link(host, Some(introduction), vec![]).await
        })
    });
    let without =
        Row::new("Link without an introduction", refused(), async |host: &Host| link(host, None, vec![]).await);
    rows.chain([without]).collect()
}

fn requests() -> Vec<Row> {
    let vote = |term| Some(peer::Vote { term, replica: 77 << 32, committed: true });
    let (first, last) = (peer::EntryId { term: 0, index: 0 }, peer::EntryId { term: u64::MAX, index: u64::MAX });
    let frame = |header: usize| peer::Frame { header: vec![0xa5; header].into(), body: Bytes::from_static(&[1; 100]) };
    let append = |vote, previous, committed, frames| {
        Some(Message::Append(peer::Append { vote, previous, committed, frames, ..Default::default() }))
    };
    let ballot = |vote, last| peer::Ballot { vote, last, leadership_transfer: true, ..Default::default() };
    let transfer = |from, to_replica, last| Some(Message::Transfer(peer::Transfer { from, to_replica, last }));
    let nonsense = [
        ("nothing in it", None),
        ("entries without a leader", append(None, None, None, vec![])),
        ("entries of an impossible term", append(vote(u64::MAX), None, None, vec![])),
        ("entries after the highest index", append(vote(0), Some(last), None, vec![frame(40)])),
        ("a commit of the highest index", append(vote(0), Some(first), Some(last), vec![])),
        ("a frame of random bytes", append(vote(0), None, None, vec![frame(40)])),
        ("a frame without a header", append(vote(0), None, None, vec![frame(0)])),
        ("a frame with a header of 1 KiB", append(vote(0), None, None, vec![frame(1024)])),
        ("a vote request without a candidate", Some(Message::Vote(ballot(None, None)))),
        ("a vote request of an impossible term", Some(Message::Vote(ballot(vote(u64::MAX), None)))),
        ("a vote request for the highest index", Some(Message::Vote(ballot(vote(0), Some(last))))),
        ("a pre-vote request for the highest index", Some(Message::PreVote(ballot(vote(u64::MAX), Some(last))))),
        ("a leadership transfer without a sender", transfer(None, 0, None)),
        ("a leadership transfer of an impossible term", transfer(vote(u64::MAX), u64::MAX, Some(last))),
    ];
    let rows = nonsense.into_iter().map(|(what, message)| {
        Row::new(format!("Link with {what}"), Seen::Nothing, async move |host: &Host| {
            link(host, Some(introduction(host).await?), vec![request(host, message).await?]).await
        })
    });
    let row = |what: &str, must: Seen, requests: fn() -> Vec<peer::Request>| {
        Row::new(format!("Link with {what}"), must, async move |host: &Host| {
            link(host, Some(introduction(host).await?), requests()).await
        })
    };
    let too_many = call(ErrorCode::InvalidRequest).of_limit("message_elements_max");
    let others = [
        row("a request to a missing group", Seen::Nothing, || {
            let message = Some(Message::Append(peer::Append::default()));
            vec![peer::Request { topic_id: Bytes::from_static(&[3; 5]), message, ..Default::default() }]
        }),
        row("200,001 empty requests", too_many.clone(), || vec![peer::Request::default(); ELEMENTS]),
        row("200,001 empty leadership transfers", too_many, || {
            let leaderships = Some(peer::Leaderships { groups: vec![peer::GroupLeadership::default(); ELEMENTS] });
            let heartbeat = peer::Heartbeat { version: u64::MAX, leaderships, ..Default::default() };
            vec![peer::Request { message: Some(Message::Heartbeat(heartbeat)), ..Default::default() }]
        }),
    ];
    rows.chain(others).collect()
}

fn states() -> Vec<Row> {
    type Change = fn(&mut peer::StateHeader);
    let (invalid, missing) = (|| Seen::Status(Code::InvalidArgument), Seen::Status(Code::NotFound));
    let changes: [(&str, Change, Seen); 6] = [
        ("a state of a missing replica", |header| header.to_replica = 0, missing),
        ("a state without a leader", |header| header.vote = None, invalid()),
        ("a state that is shorter than declared", |header| header.state_bytes += 1, invalid()),
        ("a state that is longer than declared", |header| header.state_bytes -= 1, invalid()),
        ("a state of 16 EiB", |header| header.state_bytes = u64::MAX, invalid()),
        ("random bytes", |_| {}, invalid()),
    ];
    let rows = changes.into_iter().map(|(what, change, must)| {
        Row::new(format!("InstallState of {what}"), must, async move |host: &Host| {
            let peer::Request { topic_id, partition, to_replica, .. } = request(host, None).await?;
            let vote = Some(peer::Vote { term: 0, replica: 77 << 32, committed: true });
            let introduction = Some(introduction(host).await?);
            let mut header =
                peer::StateHeader { introduction, topic_id, partition, to_replica, vote, state_bytes: 100 };
            change(&mut header);
            let first = peer::StatePart { header: Some(header), bytes: Bytes::new() };
            let rest = peer::StatePart { header: None, bytes: Bytes::from_static(&[0x5a; 100]) };
            client(host).install_state(stream::iter([first, rest])).await.map(answered)
        })
    });
    let without_header = Row::new("InstallState without a header", invalid(), async |host: &Host| {
        client(host).install_state(stream::iter([peer::StatePart::default()])).await.map(answered)
    });
    rows.chain([without_header]).collect()
}

fn logs() -> Vec<Row> {
    let missing = Row::new("ReadLog of a missing partition", Seen::Status(Code::NotFound), async |host: &Host| {
        let request = peer::ReadLogRequest { introduction: Some(introduction(host).await?), ..Default::default() };
        client(host).read_log(request).await.map(answered)
    });
    let ranges = [("backwards", 100, 1), ("to the highest index", u64::MAX - 1, u64::MAX)];
    let rows = ranges.into_iter().map(|(what, from_index, to_index)| {
        Row::new(format!("ReadLog {what}"), Seen::Nothing, async move |host: &Host| {
            let peer::Request { topic_id, partition, .. } = request(host, None).await?;
            let introduction = Some(introduction(host).await?);
            let request = peer::ReadLogRequest { introduction, topic_id, partition, from_index, to_index };
            let part = client(host).read_log(request).await?.into_inner().message().await?;
            Ok(part.filter(|part| !part.frames.is_empty()).map_or(Seen::Nothing, answered))
        })
    });
    rows.chain([missing]).collect()
}

/// Returns test cases with invalid Raft proposals. They must be rejected before they commit. Otherwise every broker
/// would apply them, and would do so again after each restart.
fn proposals() -> Vec<Row> {
    let commands = [("nothing", vec![]), ("random bytes", vec![0xff; 100]), ("an unknown field", vec![0xfa, 0x3e, 0])];
    let rows = commands.into_iter().map(|(what, command)| {
        Row::new(format!("Propose of {what}"), body(ErrorCode::InvalidRequest), async move |host: &Host| {
            let introduction = Some(introduction(host).await?);
            let request = peer::ProposeRequest { introduction, command: command.into() };
            Ok(match client(host).propose(request).await?.into_inner().result {
                Some(peer::propose_response::Result::Refusal(refusal)) => {
                    let code = u16::try_from(refusal.code).ok().and_then(ErrorCode::from_number);
                    body(code.expect("a code of the table"))
                }
                _ => Seen::Answered,
            })
        })
    });
    rows.collect()
}
