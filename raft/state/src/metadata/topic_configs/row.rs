//! The columns of the table of topic configs.

use super::value::{ConfigKind, ConfigValue};
use crate::metadata::ClusterVersion;

/// The definition of one topic config.
pub(super) struct Row {
    pub(super) key: &'static str,
    pub(super) allowed: Allowed,
    /// The value of a topic for which neither the topic, the cluster nor a broker sets one.
    pub(super) default: ConfigValue,
    /// The cluster version from which a topic can set the config. A new config needs a version that no release has,
    /// because released brokers refuse its key.
    pub(super) since: ClusterVersion,
    pub(super) keeps: Keeps,
    pub(super) kafka: InKafka,
    pub(super) description: &'static str,
}

/// The values that a config takes.
#[derive(Clone, Copy)]
pub(super) struct Allowed {
    pub(super) kind: ConfigKind,
    pub(super) unit: Option<&'static str>,
}

/// Which of two values keeps more records. If the files of brokers differ in a default, that value applies on all.
#[derive(Clone, Copy)]
pub(super) enum Keeps {
    /// Neither, because the config does not decide which records are kept.
    Same,
    /// The higher number. No limit keeps most.
    Higher,
    /// The word that comes later in this list.
    Later(&'static [&'static str]),
}

/// Whether Kafka has the config too.
#[derive(Clone, Copy)]
pub(super) enum InKafka {
    /// Kafka lacks it. Kafka's clients see the key with dots, marked as read-only.
    Absent,
    Shared(KafkaName),
    /// Kafka's tiered storage has it under this name, which takes effect only in a cluster with an object store.
    WithStore(&'static str),
}

/// How Kafka names and writes a topic config that Tidelog has too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaName {
    /// The name among the configs of a topic.
    pub topic: &'static str,
    /// The name of its default among the configs of a broker.
    pub broker: &'static str,
    /// The values that Kafka takes.
    pub values: KafkaValues,
}

/// The type of a config in Kafka, and how its values are converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KafkaValues {
    /// A 32-bit number. It is clamped to Tidelog's bounds, which are narrower.
    Int,
    /// A 64-bit number. No limit is written as the highest one.
    Long,
    /// A 64-bit number, or -1 for no limit.
    LongOrMinusOne,
    /// A 64-bit number, or any negative one for no limit.
    LongOrNegative,
    /// A ratio. It is rounded to six decimal places.
    Double,
    /// Words in any order, separated by commas.
    List,
    /// One word.
    Text,
}

pub(super) const FLAG: Allowed = words(&["false", "true"]);

pub(super) const RATIO: Allowed = Allowed { kind: ConfigKind::Share, unit: None };

pub(super) const fn words(words: &'static [&'static str]) -> Allowed {
    Allowed { kind: ConfigKind::Word(words), unit: None }
}

pub(super) const fn number(min: u64, max: u64, unit: &'static str) -> Allowed {
    Allowed { kind: ConfigKind::Number { min, max }, unit: Some(unit) }
}

pub(super) const fn bytes(min: u64, max: u64) -> Allowed {
    number(min, max, "bytes")
}

pub(super) const fn milliseconds(min: u64, max: u64) -> Allowed {
    number(min, max, "milliseconds")
}

pub(super) const fn shared(topic: &'static str, broker: &'static str, values: KafkaValues) -> InKafka {
    InKafka::Shared(KafkaName { topic, broker, values })
}

impl Allowed {
    /// Also allows `none`, for no limit. Fails the build unless the config is a number.
    pub(super) const fn or_none(self) -> Self {
        let ConfigKind::Number { min, max } = self.kind else { panic!("only a number can be unlimited") };
        Self { kind: ConfigKind::NumberOrNone { min, max }, ..self }
    }
}
