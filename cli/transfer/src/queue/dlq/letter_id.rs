//! How the command line identifies a dead letter.

use std::fmt;
use std::str::FromStr;

use tidelog_client::{ConsumedRecord, DeadLetter, DeadLetters, Offset, Queue, RecordSelection, TopicName};
use tidelog_command::error::{CommandError, QueueCommandError};
use tidelog_command::views::queues::letter_position;
use tidelog_proto::queue::{DLQ_PREFIX, DLQ_SOURCE, DLQ_TIMESTAMP};

/// How many dead letters with one ID are compared. Each needs a replay or a forced recovery.
const COMPARED_MAX: usize = 100;

/// Identifies a dead letter on the command line, either by its task ID or as `TOPIC/PARTITION@OFFSET`. The second form
/// may point to the original record or to its copy in the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LetterId {
    /// The topic or queue name. It has been validated, so it can be put into a filter expression without escaping.
    name: String,
    partition: u32,
    offset: u64,
}

impl LetterId {
    /// Returns a selection of the dead letters with this ID. There can be several if the record was replayed and failed
    /// again.
    pub(super) fn selection(&self, queue: &Queue, letters: &DeadLetters) -> RecordSelection {
        let Self { name, partition, offset } = self;
        if name == letters.queue().topic() {
            return RecordSelection::record(*partition, *offset);
        }
        let topic = if name == queue.name() { queue.topic() } else { name };
        let filter = format!("header[\"{DLQ_SOURCE}\"] == \"{topic}/{partition}@{offset}\"");
        RecordSelection { filter: Some(filter), ..RecordSelection::default() }
    }

    /// Reads the oldest dead letter with this ID.
    pub(super) async fn find(&self, queue: &Queue, letters: &DeadLetters) -> Result<DeadLetter, CommandError> {
        let missing = || QueueCommandError::NoDeadLetter { queue: queue.name().to_owned(), record: self.to_string() };
        Ok(letters.list(self.selection(queue, letters), 1).await?.pop().ok_or_else(missing)?)
    }

    /// Fails if the dead letters with this ID are copies of different records. A forced recovery issues offsets again.
    pub(super) async fn check_unique(&self, queue: &Queue, letters: &DeadLetters) -> Result<(), CommandError> {
        let found = letters.list(self.selection(queue, letters), COMPARED_MAX).await?;
        if found.windows(2).all(|pair| have_same_original(&pair[0].record, &pair[1].record)) {
            return Ok(());
        }
        let positions = found.iter().map(letter_position).collect::<Vec<_>>().join(", ");
        Err(QueueCommandError::AmbiguousDeadLetter { record: self.to_string(), positions }.into())
    }
}

/// Compares what two dead letters know of their originals. An incomplete one knows at most the timestamp.
fn have_same_original(one: &ConsumedRecord, other: &ConsumedRecord) -> bool {
    let is_of_original = |key: &str| key == DLQ_TIMESTAMP || !key.starts_with(DLQ_PREFIX);
    let [headers, other_headers] =
        [one, other].map(|letter| letter.headers.iter().filter(|header| is_of_original(header.key)));
    one.key == other.key && one.value == other.value && headers.eq(other_headers)
}

impl FromStr for LetterId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.trim().split_once('/').and_then(|(name, rest)| {
            let (partition, offset) = rest.split_once(['@', '/'])?;
            let offset = offset.parse().ok().filter(|offset| *offset < Offset::MAX.get())?;
            Some(Self { name: TopicName::new(name).ok()?.to_string(), partition: partition.parse().ok()?, offset })
        });
        parsed.ok_or("a dead letter is TOPIC/PARTITION@OFFSET, such as orders/3@1842, or the ID of its task")
    }
}

impl fmt::Display for LetterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}@{}", self.name, self.partition, self.offset)
    }
}
