//! The scope of a ticket: its subject and its grants.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use tidelog_broker::access::permission::{ReadTopic, WriteTopic};
use tidelog_broker::access::ticket::Conditions;
use tidelog_broker::clock::{after, now_ms};
use tidelog_client::TopicName;
use tidelog_link::headers::{SENDER, is_interpreted};
use tidelog_proto::record_json::JsonRecord;
use tokio::time::Instant;

use super::login::Logins;
use super::{Rights, on_topic, topic_name};
use crate::failure::{Result, ensure, invalid};
use crate::json::parse;
use crate::query::duration;
use crate::selection::Selection;

const LIFETIME_MAX: Duration = Duration::from_secs(3600);
const SUBJECT_BYTES_MAX: usize = 256;

/// Proxies often limit an address to 8 KiB.
const GRANTS_BYTES_MAX: usize = 4096;

pub(crate) const WRITE_BYTES_MAX: usize = 64 * 1024;
const WRITES_PER_SECOND: u32 = 20;

/// The body of `POST /v1/tickets`, which the ticket holds as JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with subject and grants")]
pub(crate) struct Scope {
    pub(crate) subject: String,
    lifetime: Option<String>,
    grants: Vec<Grant>,
    /// See [`Conditions::revocable_from`].
    #[serde(skip)]
    pub(super) revocable_from: u64,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a grant")]
struct Grant {
    topic: String,
    keys: Vec<String>,
    prefix: Option<String>,
    read: bool,
    write: bool,
    presence: bool,
}

/// Limits the rate of writes of each subject. Holds, for each subject, the time at which its earlier writes no longer
/// count.
#[derive(Default)]
pub(crate) struct WriteRates(Mutex<HashMap<String, Instant>>);

impl Logins {
    /// Returns a ticket for the scope in `body`, and its expiry.
    pub(crate) fn issue(&self, issuer: &Rights, body: &[u8], revocable_from: u64) -> Result<(String, i64)> {
        let access = issuer.full()?;
        let scope: Scope = parse(body)?;
        let json: Value = serde_json::from_slice(body).map_err(invalid)?;
        let lifetime = duration("lifetime", scope.lifetime.as_deref().unwrap_or("10m"), LIFETIME_MAX)?;
        ensure!(lifetime >= Duration::from_secs(1), "lifetime must be at least 1s");
        check_subject(&scope.subject)?;
        let is_list = json["grants"].as_array().is_some_and(|all| !all.is_empty() && all.iter().all(Value::is_object));
        ensure!(is_list, "grants must be a list of one or more objects");
        ensure!(
            json["grants"].to_string().len() <= GRANTS_BYTES_MAX,
            "the grants have more than {GRANTS_BYTES_MAX} bytes; grant a prefix instead of many keys"
        );

        for grant in &scope.grants {
            let topic = topic_name(&grant.topic)?;
            ensure!(
                !grant.keys.is_empty() || grant.prefix.is_some(),
                "a grant needs keys or a prefix; \"prefix\": \"\" grants the whole topic"
            );
            ensure!(
                grant.read || grant.write && !grant.presence,
                "a grant needs read or write, and presence needs read"
            );
            grant.read.then(|| on_topic::<ReadTopic>(access, &topic)).transpose()?;
            grant.write.then(|| on_topic::<WriteTopic>(access, &topic)).transpose()?;
        }

        let conditions = Conditions { scope: json.to_string(), revocable_from };
        Ok(issuer.gate.issue_ticket(&self.cluster_id, &issuer.caller, after(now_ms(), lifetime), conditions)?)
    }
}

impl Scope {
    pub(super) fn check_read(&self, topic: &TopicName, selection: &Selection, has_presence: bool) -> Result<()> {
        check(selection.filter.is_none(), format_args!("filter"))?;
        for key in &selection.keys {
            let grants = || self.on(topic).filter(|grant| grant.covers(Some(key.as_bytes())));
            check(grants().any(|grant| grant.read), format_args!("read on the key {key:?} of topic {topic}"))?;
            check(
                !has_presence || grants().any(|it| it.presence),
                format_args!("presence on the key {key:?} of topic {topic}"),
            )?;
        }
        let Some(prefix) = &selection.prefix else { return Ok(()) };
        let is_granted = self.on(topic).any(|grant| grant.read && grant.has_prefix_of(prefix.as_bytes()));
        check(
            is_granted || !prefix.is_empty(),
            format_args!("read on the whole topic {topic}; name a key or a prefix"),
        )?;
        check(is_granted, format_args!("read on the prefix {prefix:?} of topic {topic}"))
    }

    pub(super) fn check_writes(&self, topic: &TopicName) -> Result<()> {
        check(self.on(topic).any(|grant| grant.write), format_args!("write on topic {topic}"))
    }

    /// Checks that the ticket allows a record, and adds its sender.
    pub(super) fn stamp(&self, topic: &TopicName, record: &mut JsonRecord) -> Result<()> {
        let is_granted = self.on(topic).any(|grant| grant.write && grant.covers(record.key.as_deref()));
        check(is_granted || record.key.is_some(), format_args!("write without a key on topic {topic}"))?;
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        check(is_granted, format_args!("write on the key {key:?} of topic {topic}"))?;
        check(
            record.partition.is_none() && record.timestamp_ms.is_none(),
            format_args!("a choice of partition or timestamp"),
        )?;
        for (name, _) in &record.headers {
            check(!is_interpreted(name), format_args!("the header {name:?}"))?;
        }
        record.headers.push((SENDER.to_owned(), Some(self.subject.clone().into())));
        Ok(())
    }

    fn on(&self, topic: &TopicName) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(|grant| grant.topic == topic.as_str())
    }
}

impl Grant {
    fn covers(&self, key: Option<&[u8]>) -> bool {
        self.has_prefix_of(key.unwrap_or_default()) || self.keys.iter().any(|it| Some(it.as_bytes()) == key)
    }

    fn has_prefix_of(&self, key: &[u8]) -> bool {
        self.prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix.as_bytes()))
    }
}

impl WriteRates {
    /// Counts the records of a caller that has a ticket.
    pub(crate) fn take(&self, rights: &Rights, records: usize) -> Result<()> {
        let Some(visitor) = rights.visitor() else { return Ok(()) };
        let records = u32::try_from(records).unwrap_or(u32::MAX);
        let second = Duration::from_secs(1);
        ensure!(
            records <= WRITES_PER_SECOND,
            413,
            InvalidRequest,
            "a ticket writes at most {WRITES_PER_SECOND} records at once"
        );

        let now = Instant::now();
        let mut subjects = self.0.lock();
        if subjects.len() == subjects.capacity() {
            subjects.retain(|_, spent_until| *spent_until > now);
        }
        let spent_until = subjects.entry(visitor).or_insert(now);
        let next = now.max(*spent_until) + second * records / WRITES_PER_SECOND;
        ensure!(
            next <= now + second,
            429,
            ThrottlingQuotaExceeded,
            "a subject writes at most {WRITES_PER_SECOND} records a second"
        );
        *spent_until = next;
        Ok(())
    }
}

pub(crate) fn check_subject(subject: &str) -> Result<()> {
    ensure!((1..=SUBJECT_BYTES_MAX).contains(&subject.len()), "subject must have 1 to {SUBJECT_BYTES_MAX} bytes");
    Ok(())
}

fn check(is_granted: bool, what: std::fmt::Arguments<'_>) -> Result<()> {
    ensure!(is_granted, 403, TopicAuthorizationFailed, "the ticket does not grant {what}");
    Ok(())
}
