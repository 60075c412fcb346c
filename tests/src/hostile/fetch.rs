//! Invalid `Fetch` and `FetchRecords` requests. Bad topics and partitions are in `names.rs`.

use futures_util::stream;
use tidelog_proto::api::v1;
use tidelog_proto::api::v1::fetch_command::Command;
use tidelog_proto::api::v1::fetch_open::Position;
use tidelog_proto::api::v1::fetch_records_request::Position as RecordsPosition;
use tidelog_proto::error_code::ErrorCode;
use tonic::Status;

use super::host::{Host, PLAIN, by_name, open};
use super::row::Row;
use super::seen::{Seen, answered, body, call};

/// One more than the largest offset.
const TOO_LARGE: u64 = 1 << 63;

pub(super) fn rows() -> Vec<Row> {
    [positions(), against_the_rules(), ignored(), left_alone(), plain_records()].into_iter().flatten().collect()
}

pub(super) fn earliest() -> Position {
    Position::Named(v1::NamedOffset::Earliest.into())
}

fn granted(credit_bytes: u32, commands: Vec<v1::FetchCommand>) -> v1::FetchRequest {
    v1::FetchRequest { credit_bytes, commands }
}

fn command(command: Command) -> v1::FetchCommand {
    v1::FetchCommand { fetch_id: 1, command: Some(command) }
}

fn seek(position: Option<v1::fetch_seek::Position>) -> v1::FetchCommand {
    command(Command::Seek(v1::FetchSeek { position, ..Default::default() }))
}

/// Sends requests on a `Fetch` stream. Returns the first error that ends the stream or closes a partition.
async fn end_of(host: &Host, requests: Vec<v1::FetchRequest>) -> Result<Seen, Status> {
    let mut pushed = host.fetch(requests).await?;
    while let Some(response) = pushed.message().await? {
        for item in response.items {
            if let Some(v1::fetch_item::Item::Closed(closed)) = item.item {
                let is_failed = closed.reason() == v1::FetchCloseReason::Failed;
                assert_eq!(is_failed, closed.error.is_some(), "{closed:?}");
                return Ok(Seen::of_body(closed.error.as_ref()));
            }
        }
    }
    Ok(Seen::Nothing)
}

/// Sends one command on a `Fetch` stream. Returns the error with which the broker closes the partition or the stream.
pub(super) async fn closed_first(host: &Host, sent: Command) -> Result<Seen, Status> {
    end_of(host, vec![granted(1 << 20, vec![command(sent)])]).await
}

fn row(what: &str, must: Seen, requests: Vec<v1::FetchRequest>) -> Row {
    Row::new(format!("Fetch {what}"), must, async move |host: &Host| end_of(host, requests).await)
}

fn positions() -> Vec<Row> {
    let row = |what: &str, must: Seen, open: v1::FetchOpen| {
        row(what, must, vec![granted(1 << 20, vec![command(Command::Open(open))])])
    };
    let at = |position: Option<Position>| v1::FetchOpen { topic: Some(by_name(PLAIN)), position, ..Default::default() };
    let from_start = || at(Some(Position::Offset(0)));
    let until = |end_offset: u64, open: v1::FetchOpen| v1::FetchOpen { end_offset: Some(end_offset), ..open };
    let invalid = || body(ErrorCode::InvalidRequest);
    vec![
        row("without a position", invalid(), at(None)),
        row("from an unspecified named position", invalid(), at(Some(Position::Named(0)))),
        row("from an unknown named position", invalid(), at(Some(Position::Named(9)))),
        row("from offset 2^63", invalid().of_limit("offset"), at(Some(Position::Offset(TOO_LARGE)))),
        row("from 2^63 - 1", body(ErrorCode::OffsetOutOfRange), at(Some(Position::Offset(TOO_LARGE - 1)))),
        row("until 2^63", invalid().of_limit("end_offset"), until(TOO_LARGE, from_start())),
        row("at an unknown isolation level", invalid(), v1::FetchOpen { isolation_level: 9, ..from_start() }),
        row("to an end before the position", Seen::Answered, until(0, at(Some(Position::Offset(1))))),
    ]
}

fn against_the_rules() -> Vec<Row> {
    let open_first = || open(1, PLAIN, 0, earliest());
    let past_the_end = v1::fetch_seek::Position::Offset(1 << 40);
    let invalid = || call(ErrorCode::InvalidRequest);
    let credit = || invalid().of_limit("balance_bytes_max");
    let too_many = (0..=1000).map(|fetch_id| open(fetch_id, PLAIN, 0, earliest())).collect();
    let adding_up = vec![granted(i32::MAX.unsigned_abs(), vec![]), granted(1, vec![])];
    let of = |commands: Vec<v1::FetchCommand>| vec![granted(0, commands)];
    vec![
        row("with more credit than fits", credit(), vec![granted(u32::MAX, vec![])]),
        row("with credit that adds up to too much", credit(), adding_up),
        row("with the same number opened twice", invalid(), of(vec![open_first(), open_first()])),
        row("with a command without a body", invalid(), of(vec![v1::FetchCommand::default()])),
        row("of 1001 partitions", body(ErrorCode::InvalidRequest).of_limit("fetch_partitions_max"), of(too_many)),
        row("with a seek without a position", body(ErrorCode::InvalidRequest), of(vec![open_first(), seek(None)])),
        row("past the end", body(ErrorCode::OffsetOutOfRange), of(vec![open_first(), seek(Some(past_the_end))])),
    ]
}

/// Returns test cases with commands for a partition that is not open. The broker must ignore them, and serve later
/// commands.
fn ignored() -> Vec<Row> {
    let commands = [
        ("a seek", Command::Seek(v1::FetchSeek::default())),
        ("a pause", Command::Pause(v1::FetchPause {})),
        ("a resume", Command::Resume(v1::FetchResume {})),
        ("a close", Command::Close(v1::FetchClose {})),
    ];
    let row = |(what, unknown): (&str, Command)| {
        let unknown = v1::FetchCommand { fetch_id: 77, command: Some(unknown) };
        let (good, close) = (open(1, PLAIN, 0, earliest()), command(Command::Close(v1::FetchClose {})));
        row(&format!("with {what} of a closed partition"), Seen::Answered, vec![granted(0, vec![unknown, good, close])])
    };
    commands.into_iter().map(row).collect()
}

fn left_alone() -> Vec<Row> {
    let from_start = || open(1, PLAIN, 0, Position::Offset(0));
    vec![
        Row::new("Fetch without credit receives nothing", Seen::Answered, async move |host: &Host| {
            let request = granted(0, vec![from_start(), command(Command::Close(v1::FetchClose {}))]);
            let mut pushed = host.fetch(vec![request]).await?;
            loop {
                let response = pushed.message().await?.expect("it stays open");
                for item in response.items {
                    match item.item {
                        Some(v1::fetch_item::Item::Batches(_)) => return Ok(Seen::Nothing),
                        Some(v1::fetch_item::Item::Closed(closed)) => return Ok(Seen::of_body(closed.error.as_ref())),
                        _ => {}
                    }
                }
            }
        }),
        Row::new("Fetch of all records a thousand times, unread", Seen::Answered, async move |host: &Host| {
            let start = seek(Some(v1::fetch_seek::Position::Offset(0)));
            let mut requests = vec![granted(0, vec![start]); 1001];
            requests[0] = granted(i32::MAX.unsigned_abs(), vec![from_start()]);
            host.fetch(requests).await.map(answered)
        }),
        Row::new("Fetch half-closed with records left to send", Seen::Answered, async move |host: &Host| {
            let request = granted(i32::MAX.unsigned_abs(), vec![from_start()]);
            let mut pushed = host.broker().fetch(stream::iter([request])).await?.into_inner();
            while pushed.message().await?.is_some() {}
            Ok(Seen::Answered)
        }),
    ]
}

fn plain_records() -> Vec<Row> {
    let row = |what: &str, must: Seen, request: v1::FetchRecordsRequest| {
        Row::new(format!("FetchRecords {what}"), must, async move |host: &Host| records_first(host, request).await)
    };
    let at = |position: Option<RecordsPosition>| v1::FetchRecordsRequest {
        topic: Some(by_name(PLAIN)),
        position,
        ..Default::default()
    };
    let from = |offset: u64| at(Some(RecordsPosition::Offset(offset)));
    let until = |end_offset: u64, from| v1::FetchRecordsRequest { end_offset: Some(end_offset), ..from };
    let invalid = || call(ErrorCode::InvalidRequest);
    vec![
        row("of at most 0 records", invalid(), v1::FetchRecordsRequest { records_max: Some(0), ..from(0) }),
        row("without a position", invalid(), at(None)),
        row("from an unspecified named position", invalid(), at(Some(RecordsPosition::Named(0)))),
        row("from offset 2^63", invalid().of_limit("offset"), from(TOO_LARGE)),
        row("until 2^63", invalid().of_limit("end_offset"), until(TOO_LARGE, from(0))),
        row("at an unknown isolation level", invalid(), v1::FetchRecordsRequest { isolation_level: 9, ..from(0) }),
        row("from past the end", body(ErrorCode::OffsetOutOfRange), from(1 << 40)),
        row("to an end before the position", Seen::Nothing, until(0, from(1))),
    ]
}

/// Returns the first result of a `FetchRecords` call.
pub(super) async fn records_first(host: &Host, request: v1::FetchRecordsRequest) -> Result<Seen, Status> {
    let mut records = host.broker().fetch_records(request).await?.into_inner();
    Ok(match records.message().await?.map(|response| response.result) {
        None => Seen::Nothing,
        Some(Some(v1::fetch_records_response::Result::Error(error))) => Seen::of_body(Some(&error)),
        Some(_) => Seen::Answered,
    })
}
