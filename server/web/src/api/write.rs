//! Writes one record, or many.

use std::fmt::Write as _;

use bytes::Bytes;
use http::{HeaderMap, HeaderName};
use tidelog_broker::access::permission::WriteTopic;
use tidelog_broker::access::permit::Permit;
use tidelog_broker::access::quota::Rate;
use tidelog_broker::clock::after;
use tidelog_broker::metadata_calls::metadata;
use tidelog_client::Delivery;
use tidelog_link::headers::is_interpreted;
use tidelog_proto::api::{TopicSelector, v1};
use tidelog_proto::queue::{DELAY_MAX, DELIVER_AT, EXPIRES_AT, MESSAGE_ID, PRIORITY, PRIORITY_MAX};
use tidelog_proto::record_json::JsonRecord;

use super::reply::{self, Reply};
use super::split::{Form, Records, Splitter};
use super::{Api, Call, header};
use crate::cluster::Cluster;
use crate::cluster::once::{Fingerprint, OnceWrite};
use crate::cluster::write::{Stored, Writer, bytes_of};
use crate::failure::{Failure, Result, ensure, invalid};
use crate::json::items;
use crate::rights::ticket::WRITE_BYTES_MAX;
use crate::rights::{Rights, topic_name};

/// The request headers that no record may keep.
const CREDENTIALS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];

/// The media types of JSON lines, without `application/` and `x-`.
const LINES: [&str; 4] = ["ndjson", "jsonl", "jsonlines", "json-lines"];

/// The records of a request that has passed all checks.
pub(crate) enum Accepted {
    /// A producer has them.
    Sent(Vec<Result<Delivery>>),
    /// They are sent when their results are awaited.
    Once(Box<OnceWrite>),
}

pub(super) async fn records(mut call: Call<'_>) -> Result<Reply> {
    let permit = call.rights.write(&topic_name(&call.names[0])?)?;
    let reply = store(&mut call, &permit).await;
    if let Err(failure @ Failure { status: 400 | 413 | 415, .. }) = &reply {
        call.api.note_invalid(&permit, failure);
    }
    reply
}

async fn store(call: &mut Call<'_>, permit: &Permit<WriteTopic>) -> Result<Reply> {
    let common = parameters(call)?;
    let usual = if call.wants_object() {
        Form::RecordArray
    } else if has_lines(call) {
        Form::RecordLines
    } else {
        Form::Whole
    };
    let splitter = Splitter::new(&mut call.query, usual, common)?;
    let is_whole = splitter.form == Form::Whole;
    call.check_length()?;

    let body =
        call.body(if call.rights.ticket.is_some() { WRITE_BYTES_MAX } else { splitter.form.bytes_max() }).await?;
    let mut records = splitter.split(call, body).await?;
    let accepted = call.api.accept(&call.rights, permit, &mut records, idempotency_key(call)).await?;
    if is_whole {
        return Ok(reply::json(accepted.result(&call.api.cluster).await?.json()));
    }
    if let Some(first) = records.causes.values().next() {
        call.api.note_invalid(permit, first);
        call.api.cluster.metrics.skipped_records.inc_by(records.skipped_count as u64);
    }

    let mut results = String::new();
    let mut first_failure = None;
    let mut may_be_stored = false;
    let mut outcomes = accepted.results(&call.api.cluster).await.into_iter();
    let mut locations = records.locations.iter().peekable();
    let unexplained = invalid("skipped").json();
    for number in 0..records.locations.len() + records.skipped_count {
        if locations.next_if(|location| location.number == number).is_none() {
            results.extend([records.causes.get(&number).map(Failure::json).as_ref().unwrap_or(&unexplained), "\n"]);
            continue;
        }
        let Some(result) = outcomes.next() else { break };
        may_be_stored |= result.as_ref().err().is_none_or(|failure| failure.status == 504);
        results.extend([&result.as_ref().map_or_else(Failure::json, Stored::json), "\n"]);
        first_failure = first_failure.or(result.err());
    }

    match first_failure {
        None if call.wants_object() => Ok(reply::json(format!(r#"{{"results":[{}]}}"#, items(&results)))),
        None => Ok(reply::lines(results.into())),
        Some(failure) if !may_be_stored => Err(failure),
        Some(failure) => {
            let status = if failure.status == 422 { 422 } else { 504 };
            let mut object = Failure { status, ..failure }.at(&"not all records are known to be stored").json();
            object.pop();
            let _ = write!(object, r#","results":[{}]}}"#, items(&results));
            Ok(reply::json_with_status(status, object.into()))
        }
    }
}

impl Accepted {
    /// Waits for the result of the only record.
    pub(crate) async fn result(self, cluster: &Cluster) -> Result<Stored> {
        self.results(cluster).await.remove(0)
    }

    async fn results(self, cluster: &Cluster) -> Vec<Result<Stored>> {
        let deliveries = match self {
            Self::Sent(deliveries) => deliveries,
            Self::Once(write) => return Box::pin(write.send(cluster)).await,
        };
        let mut results = Vec::with_capacity(deliveries.len());
        for delivery in deliveries {
            results.push(match delivery {
                Ok(delivery) => delivery.await.map(Stored::from).map_err(Failure::from),
                Err(failure) => Err(failure),
            });
        }
        results
    }
}

impl Api {
    pub(crate) async fn accept_one(
        &self,
        rights: &Rights,
        permit: &Permit<WriteTopic>,
        record: JsonRecord,
        idempotency_key: Option<&[u8]>,
    ) -> Result<Accepted> {
        self.accept(rights, permit, &mut Records { records: vec![record], ..Records::default() }, idempotency_key).await
    }

    /// Logs a refused write for the operator, because log shippers do not show the answer.
    fn note_invalid(&self, permit: &Permit<WriteTopic>, failure: &Failure) {
        if let Some(requests) = self.invalid_writes.count() {
            let topic = &permit.target().name;
            tracing::warn!(%topic, requests, reason = failure.logged_message(), "records of an HTTP write refused");
        }
    }

    /// Checks all records, and then sends them in their order. Sends none if a record is invalid and may not be
    /// skipped.
    async fn accept(
        &self,
        rights: &Rights,
        permit: &Permit<WriteTopic>,
        request: &mut Records,
        idempotency_key: Option<&[u8]>,
    ) -> Result<Accepted> {
        let node = self.cluster.node();
        let name = &permit.target().name;
        rights.admit(Rate::ProduceBytes, request.records.iter().map(bytes_of).sum()).await?;
        self.write_rates.take(rights, request.records.len())?;

        let is_missing = || self.cluster.metadata.borrow().topic_by_name(name).is_none();
        if node.config.auto_create_topics && rights.ticket.is_none() && is_missing() {
            let topics = vec![(&TopicSelector::Name(name.clone())).into()];
            let request = v1::MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() };
            // If this fails, the topic is reported as missing.
            drop(metadata(node, rights.full()?, request).await);
        }
        self.cluster.catch_up_with(name, request.records.iter().filter_map(|record| record.partition).max()).await?;
        let topic = self.cluster.topic(permit).await?;

        let writer = Writer::new(&self.cluster, permit, &topic, request.records.len() == 1).await?;
        rights.confirm(permit)?;
        request.skip_invalid(|record| writer.check(record))?;

        let mut records = std::mem::take(&mut request.records);
        let fingerprint = idempotency_key.map(|key| Fingerprint::new(&rights.name(), key, &topic, &records));
        let mut keyless = fingerprint.as_ref().map(|fingerprint| fingerprint.partition(&topic));
        for (number, record) in records.iter_mut().enumerate() {
            let stamped = rights.stamp(name, record);
            // The broker chooses the partition, because the shared producer would keep one partition for many requests.
            if record.key.is_none() && writer.partition(record).is_none() {
                keyless = keyless.or_else(|| self.cluster.any_led_partition(&topic));
                record.partition = keyless;
            }
            stamped.and_then(|()| writer.check(record)).map_err(|failure| match request.locations.get(number) {
                Some(location) => location.explain(failure),
                None => failure,
            })?;
        }

        if let Some(fingerprint) = fingerprint {
            return Ok(Accepted::Once(OnceWrite::new(&self.cluster, &writer, &topic, &fingerprint, &records)?.into()));
        }
        let mut sent: Vec<Result<Delivery>> = Vec::with_capacity(records.len());
        for record in records {
            // After a record has found no room, the later ones fail too, so that none overtakes it.
            sent.push(if let Some(Err(failure)) = sent.last() { Err(failure.clone()) } else { writer.send(&record) });
        }
        Ok(Accepted::Sent(sent))
    }
}

/// Returns the record that the parameters describe, without a value.
pub(super) fn parameters(call: &mut Call<'_>) -> Result<JsonRecord> {
    let query = &mut call.query;
    let clock = call.api.cluster.node().clock();
    let key = query.text("key")?.map(Bytes::from);
    let partition = query.number("partition", 0..=u32::MAX)?;
    let mut headers = kept_headers(&call.head.headers, &query.all("keep_header"))?;
    for header in query.all("header") {
        let (name, value) = header.split_once('=').ok_or_else(|| invalid("header must be NAME=VALUE"))?;
        headers.push((name.to_owned(), Some(value.to_owned().into())));
    }

    let delay = query.duration("delay", DELAY_MAX)?;
    // The TTL counts from the time at which the record is due.
    let due_ms = after(clock.now_ms(), delay.unwrap_or_default());
    for (name, value) in [
        (DELIVER_AT, delay.map(|delay| after(clock.now_ms(), delay).to_string())),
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

/// Returns the header `Idempotency-Key`.
pub(super) fn idempotency_key<'a>(call: &Call<'a>) -> Option<&'a [u8]> {
    let key = match call.head.headers.get("idempotency-key")?.as_bytes() {
        [b'"', quoted @ .., b'"'] => quoted,
        plain => plain,
    };
    (!key.is_empty()).then_some(key)
}

/// Returns the request headers that `lists` name. A name that ends with `*` stands for all with that start, except for
/// credentials and the headers that a protocol interprets.
fn kept_headers(headers: &HeaderMap, lists: &[String]) -> Result<Vec<(String, Option<Bytes>)>> {
    let mut patterns = Vec::new();
    for text in lists.iter().flat_map(|list| list.split(',')) {
        let pattern = HeaderName::try_from(text.trim());
        let pattern = pattern.map_err(|_| invalid(format!("keep_header: {text:?} is not the name of a header")))?;
        ensure!(!CREDENTIALS.contains(&pattern.as_str()), "keep_header cannot keep {pattern}, which holds credentials");
        patterns.push(pattern);
    }
    let is_kept = |name: &str| {
        patterns.iter().any(|pattern| match pattern.as_str().strip_suffix('*') {
            Some(start) => name.starts_with(start) && !CREDENTIALS.contains(&name) && !is_interpreted(name),
            None => name == pattern.as_str(),
        })
    };
    let kept = headers.iter().filter(|(name, _)| is_kept(name.as_str()));
    Ok(kept.map(|(name, value)| (name.to_string(), Some(Bytes::copy_from_slice(value.as_bytes())))).collect())
}
