//! Looks at the schemas that a reader meets, and finds those that do not fit its filter or its schema file.
//!
//! The records of a topic can have several schemas, and old ones lack new fields. A condition is therefore an error
//! only if it fits no schema of the topic. Otherwise the reader gets one warning for each schema that it does not fit.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tidelog_proto::filter::{Filter, ValueCondition};
use tidelog_proto::ids::TopicName;
use tokio::time::timeout;

use super::decoded::{Decoded, Origin};
use super::decoder::Decoder;
use super::error::{Misfit, ReviewError};
use super::value_type::ValueType;

/// How many schemas are remembered. Container files can bring any number.
const REVIEWED_MAX: usize = 10_000;

/// What one command or search has seen. All its calls must have the same filter.
#[derive(Debug, Default)]
pub struct Review {
    /// How long to wait for the other schemas of a topic, before a misfit counts as a warning. With `None`, an outage of
    /// the registry is an error.
    wait_max: Option<Duration>,
    /// Whether a misfit is never an error, because other records may have the field.
    only_warns: bool,
    seen: Mutex<Seen>,
}

#[derive(Debug, Default)]
struct Seen {
    /// The first ID of a value that a schema file has decoded.
    first_id: Option<u32>,
    has_second_id: bool,
    reviewed: BTreeSet<Reviewed>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Reviewed {
    topic: Arc<TopicName>,
    origin: Origin,
    message: Option<String>,
}

impl Review {
    pub fn waiting_at_most(wait_max: Duration) -> Self {
        Self { wait_max: Some(wait_max), ..Self::default() }
    }

    pub fn only_warning() -> Self {
        Self { only_warns: true, ..Self::default() }
    }

    /// Returns a warning for the first value whose ID shows that one schema file reads several schemas.
    pub fn second_id(&self, value: &Decoded) -> Option<String> {
        let id = value.schema_id.filter(|_| value.origin == Origin::File)?;
        let mut seen = self.lock();
        let first = *seen.first_id.get_or_insert(id);
        (id != first && !std::mem::replace(&mut seen.has_second_id, true)).then(|| {
            format!(
                "values have the schema IDs {first} and {id}, but one schema file reads them all, so fields can appear \
                 under wrong names; a registry would give each value its own schema"
            )
        })
    }

    /// Returns the warnings for the first value of each schema that the filter does not fit. Cancel safe.
    ///
    /// The other schemas of the topic are the messages of the decoder's file, or the versions of `subject` in its
    /// registry. The default subject is `TOPIC-value`.
    pub async fn misfits(
        &self,
        filter: &Filter,
        value: &Decoded,
        decoder: &Decoder,
        topic: &Arc<TopicName>,
        subject: Option<&str>,
    ) -> Result<Vec<String>, ReviewError> {
        let Some(value_type) = &value.value_type else { return Ok(Vec::new()) };
        let message = match value_type {
            ValueType::Avro(_) => None,
            ValueType::Protobuf(message) => Some(message.full_name().to_owned()),
        };
        let schema = Reviewed { topic: Arc::clone(topic), origin: value.origin, message };
        if self.lock().reviewed.contains(&schema) {
            return Ok(Vec::new());
        }

        let mut conditions = filter.value_conditions();
        conditions.retain(|condition| value_type.check(*condition).is_err());
        if !conditions.is_empty() && !self.only_warns {
            let subject = subject.map_or_else(|| format!("{topic}-value"), str::to_owned);
            let search = Box::pin(decoder.fitting_nothing(conditions.clone(), &subject));
            let unfit = match self.wait_max {
                Some(wait_max) => timeout(wait_max, search).await.ok().and_then(Result::ok).unwrap_or_default(),
                None => search.await?,
            };
            unfit.into_iter().try_for_each(|condition| value_type.check(condition))?;
        }

        let misfit = |condition: ValueCondition<'_>| value_type.check(condition).err();
        let warnings: BTreeSet<_> = conditions.into_iter().filter_map(misfit).map(|it| schema.warning(&it)).collect();
        let mut seen = self.lock();
        if seen.reviewed.len() == REVIEWED_MAX {
            seen.reviewed.clear();
        }
        seen.reviewed.insert(schema);
        Ok(warnings.into_iter().collect())
    }

    fn lock(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reviewed {
    fn warning(&self, misfit: &Misfit) -> String {
        let message = self.message.as_ref().map_or_default(|name| format!("message {name} of "));
        let schema = match self.origin {
            Origin::File => "the schema file".to_owned(),
            Origin::Registry { id } => format!("schema {id}"),
            Origin::Container { .. } => "the schema of a container file".to_owned(),
        };
        format!("the filter treats a field as missing in values with {message}{schema}: {misfit}")
    }
}
