//! Writes one record, or many from JSON lines.

use std::fmt::Write as _;

use bytes::Bytes;
use serde_json::value::RawValue;
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::Rate;
use tidelog_broker::clock::after;
use tidelog_broker::metadata_calls::metadata;
use tidelog_client::{Delivery, RecordMetadata};
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::queue::{DELAY_MAX, DELIVER_AT, EXPIRES_AT, MESSAGE_ID, PRIORITY, PRIORITY_MAX};
use tidelog_proto::record_json::{self, JsonRecord};
use tidelog_raft::ClusterClock;
use tokio::task::consume_budget;

use super::reply::{self, Reply};
use super::{Api, Call, body, header};
use crate::cluster::write::bytes_of;
use crate::cursor::clock;
use crate::failure::{Failure, Result, ensure, invalid};
use crate::json::items;
use crate::query::Query;
use crate::rights::ticket::WRITE_BYTES_MAX;
use crate::rights::{Rights, topic_name};

const RECORDS_MAX: usize = 100_000;
const HEADERS_MAX: usize = 500_000;

/// The media types of JSON lines, without `application/` and `x-`.
const LINES: [&str; 4] = ["ndjson", "jsonl", "jsonlines", "json-lines"];

/// A record, with its line if the request has lines.
type Numbered = (JsonRecord, Option<usize>);

pub(super) async fn records(mut call: Call<'_>) -> Result<Reply> {
    let permit = call.rights.write(&topic_name(&call.names[0])?)?;
    let common = parameters(&mut call.query, call.api.cluster.node().clock())?;
    let body = call.body(if call.rights.ticket.is_some() { WRITE_BYTES_MAX } else { body::BYTES_MAX }).await?;
    if !has_lines(&call) {
        let delivery = call.api.send_one(&call.rights, &permit, JsonRecord { value: Some(body), ..common }).await?;
        return Ok(reply::json(place(&delivery.await?)));
    }
    let records = parse_lines(body, &common).await?;
    let (mut results, mut first_failure, mut may_be_stored) = (String::new(), None, false);
    for sent in call.api.send(&call.rights, &permit, records).await? {
        let result: Result<_> = async { Ok(sent?.await?) }.await;
        may_be_stored |= result.as_ref().err().is_none_or(|failure| failure.status == 504);
        results.extend([&result.as_ref().map_or_else(Failure::json, place), "\n"]);
        first_failure = first_failure.or(result.err());
    }
    match first_failure {
        None => Ok(reply::lines(results.into())),
        Some(failure) if !may_be_stored => Err(failure),
        Some(failure) => {
            let mut object = Failure { status: 504, ..failure }.at(&"not all records are known to be stored").json();
            object.pop();
            let _ = write!(object, r#","results":[{}]}}"#, items(&results));
            Ok(reply::json_with_status(504, object.into()))
        }
    }
}

impl Api {
    pub(crate) async fn send_one(
        &self,
        rights: &Rights,
        permit: &Permit<WriteTopic>,
        record: JsonRecord,
    ) -> Result<Delivery> {
        self.send(rights, permit, vec![(record, None)]).await?.remove(0)
    }

    /// Sends records in their order, or none if one of them is invalid.
    async fn send(
        &self,
        rights: &Rights,
        permit: &Permit<WriteTopic>,
        mut records: Vec<Numbered>,
    ) -> Result<Vec<Result<Delivery>>> {
        let (node, name) = (self.cluster.node(), &permit.target().name);
        rights.admit(Rate::ProduceBytes, records.iter().map(|(record, _)| bytes_of(record)).sum()).await?;
        self.write_rates.take(rights, records.len())?;
        let is_missing = || self.cluster.metadata.borrow().topic_by_name(name).is_none();
        if node.config.auto_create_topics && rights.ticket.is_none() && is_missing() {
            let topics = vec![(&TopicSelector::Name(name.clone())).into()];
            let request = v1::MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
            // If this fails, the topic is reported as missing.
            drop(metadata(node, rights.full()?, request).await);
        }
        self.cluster.catch_up_with(name, records.iter().filter_map(|(record, _)| record.partition).max()).await?;
        let topic = self.cluster.topic(permit).await?;
        let (writer, mut keyless) = (self.cluster.writer(permit, &topic, records.len() == 1).await?, None);
        rights.confirm(permit)?;
        for (record, line) in &mut records {
            let stamped = rights.stamp(name, record);
            // The producer would stay with one partition for many requests.
            if record.key.is_none() && writer.partition(record).is_none() {
                record.partition = *keyless.get_or_insert_with(|| self.cluster.any_led_partition(&topic));
            }
            stamped.and_then(|()| writer.check(record)).map_err(|failure| in_line(failure, *line))?;
        }
        let mut sent: Vec<Result<Delivery>> = Vec::with_capacity(records.len());
        for (record, _) in records {
            // No record overtakes one that found no room.
            sent.push(if let Some(Err(failure)) = sent.last() { Err(failure.clone()) } else { writer.send(&record) });
        }
        Ok(sent)
    }
}

/// Returns the record that the parameters describe, without a value.
pub(super) fn parameters(query: &mut Query, clock: &ClusterClock) -> Result<JsonRecord> {
    let (key, partition) = (query.text("key")?.map(Bytes::from), query.number("partition", 0..=u32::MAX)?);
    let mut headers = Vec::new();
    for header in query.all("header") {
        let (name, value) = header.split_once('=').ok_or_else(|| invalid("header must be NAME=VALUE"))?;
        headers.push((name.to_owned(), Some(value.to_owned().into())));
    }
    let delay = query.duration("delay", DELAY_MAX)?;
    // While clocks disagree, a record is due by the earlier one, and expires by the later one.
    let due_ms = after(clock.now_ms(), delay.unwrap_or_default());
    for (name, value) in [
        (DELIVER_AT, delay.map(|delay| after(clock.earliest_ms(), delay).to_string())),
        (EXPIRES_AT, query.duration("ttl", DELAY_MAX)?.map(|ttl| after(due_ms, ttl).to_string())),
        (PRIORITY, query.number("priority", 0..=PRIORITY_MAX.into())?.map(|number| number.to_string())),
        (MESSAGE_ID, query.text("message_id")?),
    ] {
        headers.extend(value.map(|value| (name.to_owned(), Some(value.into()))));
    }
    Ok(JsonRecord { key, partition, headers, ..JsonRecord::default() })
}

pub(super) fn has_lines(call: &Call<'_>) -> bool {
    let media_type = header(&call.head.headers, "content-type").to_ascii_lowercase();
    media_type.split(['/', ';']).nth(1).is_some_and(|subtype| LINES.contains(&subtype.trim().trim_start_matches("x-")))
}

/// Returns where a record is stored, as JSON. The offset is null if only a retry was acknowledged.
pub(crate) fn place(stored: &RecordMetadata) -> String {
    let offset: &dyn std::fmt::Display = stored.offset.as_ref().map_or(&"null", |offset| offset);
    format!(r#"{{"partition":{},"offset":{offset}}}"#, stored.partition)
}

/// Parses a series of objects. Any white space or none may part them, since `curl -d` removes line breaks.
async fn parse_lines(body: Bytes, common: &JsonRecord) -> Result<Vec<Numbered>> {
    ensure!(
        common.headers.iter().all(|(name, _)| name != MESSAGE_ID),
        "a queue would drop all lines but one with this message_id; give each line the header {MESSAGE_ID}"
    );
    let (text, mut records, mut line, mut counted) = (body::text(&body)?, Vec::new(), 1, 0);
    let mut headers = 0;
    let mut objects = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    while let Some(object) = objects.next() {
        let object = object.map_err(|error| invalid(error).at(&"the body is not valid JSON"))?.get();
        let start = objects.byte_offset() - object.len();
        line += text[std::mem::replace(&mut counted, start)..start].matches('\n').count();
        let mut record =
            record_json::read(object.as_bytes(), true, clock).map_err(|error| in_line(invalid(error), Some(line)))?;
        (record.key, record.partition) =
            (record.key.or_else(|| common.key.clone()), record.partition.or(common.partition));
        record.headers = [&common.headers[..], &record.headers].concat();
        headers += record.headers.len();
        records.push((record, Some(line)));
        ensure!(headers <= HEADERS_MAX, 413, BatchTooLarge, "a request has at most {HEADERS_MAX} headers of records");
        ensure!(records.len() <= RECORDS_MAX, 413, BatchTooLarge, "a request has at most {RECORDS_MAX} records");
        ensure!(
            records.len() * bytes_of(common) <= body::BYTES_MAX,
            413,
            BatchTooLarge,
            "the parameters add more than 8 MiB to the lines"
        );
        consume_budget().await;
    }
    ensure!(!records.is_empty(), "the body has no records");
    Ok(records)
}

fn in_line(failure: Failure, line: Option<usize>) -> Failure {
    if let Some(line) = line { failure.at(&format_args!("line {line}")) } else { failure }
}
