//! Decodes and encodes the keys and values of one topic for one request.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tidelog_client::{ConsumedRecord, Filter};
use tidelog_proto::value::schema_id;
use tidelog_schemas::{CONTAINER_MAGIC, DecodeError, Decoder, Encoder, Review, ReviewError, SchemaError};
use tokio::time::{Instant, timeout};

use super::json_text::framed_json;
use super::readable::{Part, Readable};
use super::schemas::{Schemas, Side, Source};

/// How long a request waits for schemas in total. It is less than the time of a search, so that a page still shows its
/// records while the registry hangs.
const REGISTRY_WAIT_MS: u64 = 2000;

/// The schemas of a topic. The sections of a page share it, so they wait for a failing registry only once.
#[derive(Debug)]
pub(crate) struct Codec<'a> {
    schemas: &'a Schemas,
    topic: &'a str,
    waited_ms: AtomicU64,
    /// Once this is set, the request asks the registry no more.
    outage: OnceLock<String>,
}

impl<'a> Codec<'a> {
    pub(crate) const fn new(schemas: &'a Schemas, topic: &'a str) -> Self {
        Self { schemas, topic, waited_ms: AtomicU64::new(0), outage: OnceLock::new() }
    }

    /// Checks whether a file or the registry may have a schema for this side.
    pub(crate) fn may_have_schema(&self, side: Side) -> bool {
        self.schemas.registry.is_some() || self.schemas.source(self.topic, side).is_some()
    }

    /// Returns the failure of the registry, if this request has met one.
    pub(crate) fn outage(&self) -> Option<&str> {
        self.outage.get().map(String::as_str)
    }

    pub(crate) async fn read(&self, record: ConsumedRecord) -> Readable {
        let value = self.decode(Side::Value, record.value.as_ref()).await;
        let key = self.decode(Side::Key, record.key.as_ref()).await;
        Readable { record, key, value }
    }

    pub(crate) async fn decode(&self, side: Side, bytes: Option<&Bytes>) -> Part {
        let Some(bytes) = bytes else { return Part::Stored };
        if let Some(Source::File { decoder, .. }) = self.schemas.source(self.topic, side) {
            return decoder.decode(bytes).await.map_or_else(|error| Part::Unreadable(error.to_string()), Part::Decoded);
        }
        // A small binary number looks like a frame with the ID 0, which no registry assigns.
        let id = schema_id(bytes).filter(|id| *id != 0 && framed_json(bytes).is_none());
        match (id, &self.schemas.registry) {
            (Some(_), Some(registry)) => self.decode_by_registry(registry.decoder.clone(), bytes.clone()).await,
            (None, Some(registry)) if bytes.starts_with(CONTAINER_MAGIC) => {
                self.decode_by_registry(registry.decoder.clone(), bytes.clone()).await
            }
            (Some(id), None) if side == Side::Value => Part::Unreadable(format!(
                "it starts like a value with schema {id}, but the broker's config console_schemas names no registry"
            )),
            _ => Part::Stored,
        }
    }

    async fn decode_by_registry(&self, decoder: Decoder, bytes: Bytes) -> Part {
        if let Some(outage) = self.outage() {
            return Part::Unreadable(outage.to_owned());
        }
        let mut decoding = Box::pin(async move { decoder.decode(&bytes).await });
        let mut decoded = decoding.as_mut().now_or_never();
        if decoded.is_none() {
            let begun = Instant::now();
            let left_ms = REGISTRY_WAIT_MS.saturating_sub(self.waited_ms.load(Ordering::Relaxed));
            // The task outlives the wait, so that the next page finds the answer of a slow registry in the cache.
            decoded = timeout(Duration::from_millis(left_ms), tokio::spawn(decoding)).await.ok().and_then(Result::ok);
            let waited_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(REGISTRY_WAIT_MS);
            self.waited_ms.fetch_add(waited_ms, Ordering::Relaxed);
        }
        let outage = match decoded {
            Some(Ok(decoded)) => return Part::Decoded(decoded),
            Some(Err(DecodeError::Value(fault))) => return Part::Unreadable(fault.to_string()),
            Some(Err(DecodeError::Registry(error))) => error.to_string(),
            None => format!("the schema registry did not answer within {} s", REGISTRY_WAIT_MS / 1000),
        };
        Part::Unreadable(self.outage.get_or_init(|| outage).clone())
    }

    /// Starts the review of the schemas that one search meets.
    pub(super) fn review() -> Review {
        Review::waiting_at_most(Duration::from_millis(REGISTRY_WAIT_MS / 2))
    }

    /// Returns the warnings about the schema of a record's value. Fails if the filter fits no schema of the topic.
    pub(super) async fn warnings(
        &self,
        readable: &Readable,
        filter: Option<&Filter>,
        review: &Review,
    ) -> Result<Vec<String>, ReviewError> {
        let Part::Decoded(value) = &readable.value else { return Ok(Vec::new()) };
        let (decoder, subject) = match (self.schemas.source(self.topic, Side::Value), &self.schemas.registry) {
            (Some(Source::File { decoder, .. }), _) => (decoder, String::new()),
            (Some(Source::Subject { subject, .. }), Some(registry)) => (&registry.decoder, subject.clone()),
            (None, Some(registry)) => (&registry.decoder, Side::Value.subject(self.topic)),
            (_, None) => return Ok(Vec::new()),
        };
        let mut warnings = Vec::from_iter(review.second_id(value));
        if let Some(filter) = filter {
            warnings.extend(review.misfits(filter, value, decoder, &readable.record.topic, Some(&subject)).await?);
        }
        Ok(warnings)
    }

    /// Checks whether a form would write the decoded parts of a record with their own schema and message.
    pub(crate) async fn keeps_types(&self, readable: &Readable) -> bool {
        for (side, part) in [(Side::Key, &readable.key), (Side::Value, &readable.value)] {
            if !matches!(part, Part::Decoded(_)) {
                continue;
            }
            let found = timeout(Duration::from_millis(REGISTRY_WAIT_MS), self.encoder(side)).await;
            if !matches!(found, Ok(Ok(Some(encoder))) if readable.keeps_type(side, &encoder)) {
                return false;
            }
        }
        true
    }

    /// Returns the encoder of the topic's schema file, or else of the latest version of its subject. Returns `None` if
    /// the topic has neither.
    pub(crate) async fn encoder(&self, side: Side) -> Result<Option<Encoder>, SchemaError> {
        match (self.schemas.source(self.topic, side), &self.schemas.registry) {
            (Some(Source::File { encoder, .. }), _) => Ok(Some(encoder.clone())),
            (_, None) => Ok(None),
            (Some(Source::Subject { subject, message }), Some(registry)) => {
                Encoder::from_subject(&registry.client, subject, message.as_deref()).await.map(Some)
            }
            (None, Some(registry)) => {
                match Encoder::from_subject(&registry.client, &side.subject(self.topic), None).await {
                    Err(SchemaError::NotFound { .. }) => Ok(None),
                    found => found.map(Some),
                }
            }
        }
    }
}
