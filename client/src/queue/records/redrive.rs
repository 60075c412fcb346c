//! Browses, redrives and discards the dead letters of a queue.
//!
//! A dead letter is settled only after the failed record is back in its queue, so an interrupted redrive loses nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_proto::queue::{DLQ_SUFFIX, ONLY_FOR_QUEUE};
use tokio::time::sleep;

use super::change::{ChangeSummary, RecordAction, Steps};
use super::dead_letter::{DeadLetter, is_redriven};
use super::list::RecordSelection;
use super::originals::{self, Place};
use super::pace::Pace;
use crate::queue::definition::{Queue, list_queues};
use crate::queue::error::QueueError;
use crate::queue::status::{RecordState, TaskId};
use crate::{ErrorCode, PartitionId, Record};

/// How many times a redrive tries to make a dead record deliverable again. A try has no effect until the record's
/// move to the dead-letter topic is committed.
const RESETS_MAX: u32 = 5;

/// A handle to a queue's pending dead letters: those not yet redriven or discarded. Partitions and offsets passed to
/// its methods refer to the dead-letter topic, not to the queue's own topic.
#[derive(Clone, Debug)]
pub struct DeadLetters {
    source: Queue,
    /// The ID of the topic that the `source` queue reads, in the text form that dead-letter headers use.
    topic_id: String,
    is_source_compacted: bool,
    letters: Queue,
}

/// The result of trying to make a dead letter's original record deliverable again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Original {
    Reset,
    Missing,
    StillDead,
}

impl Queue {
    /// Opens the dead letters of the queue.
    ///
    /// # Errors
    /// If the queue keeps no dead letters, or a call fails.
    pub async fn dead_letters(&self) -> Result<DeadLetters, QueueError> {
        let name = self.name();
        let queues = list_queues(&self.cluster).await?;
        let find = |name: &str| queues.iter().find(|queue| queue.name == name).cloned();
        let source = find(name).ok_or_else(|| QueueError::Unknown { name: name.to_owned() })?;
        let letters = find(&format!("{name}{DLQ_SUFFIX}"));
        let letters = letters.filter(|letters| source.dead_letter_topic.as_ref() == Some(&letters.topic));
        let letters = letters.ok_or_else(|| QueueError::NoDeadLetters { name: name.to_owned() })?;
        let topic = self.admin().describe_topic(&source.topic).await?;
        let policy = topic.configs.iter().find(|config| config.key == "cleanup_policy");
        let policy = policy.and_then(|config| config.value.as_deref());
        Ok(DeadLetters {
            topic_id: topic.id.to_string(),
            is_source_compacted: policy.is_some_and(|policy| policy.contains("compact")),
            source: Self::new(Arc::clone(&self.cluster), source).await?,
            letters: Self::new(Arc::clone(&self.cluster), letters).await?,
        })
    }
}

impl DeadLetters {
    /// Returns the queue `NAME.dlq`, whose unsettled records are the dead letters.
    #[must_use]
    pub const fn queue(&self) -> &Queue {
        &self.letters
    }

    /// Checks whether the topic of the failed records is compacted. Compaction can then remove a redriven record before
    /// its delivery, if its key has a newer record.
    #[must_use]
    pub const fn is_source_compacted(&self) -> bool {
        self.is_source_compacted
    }

    /// Returns the first `max` selected dead letters.
    ///
    /// # Errors
    /// If the selection is invalid, or a call fails.
    pub async fn list(&self, selection: RecordSelection, max: usize) -> Result<Vec<DeadLetter>, QueueError> {
        let records = self.letters.records(selection).collect(max).await?;
        Ok(records.into_iter().map(|listed| listed.record.into()).collect())
    }

    /// Returns the dead letter at a position in the dead-letter topic.
    ///
    /// # Errors
    /// If the partition does not exist, or the call fails.
    pub async fn get(&self, partition: u32, offset: u64) -> Result<Option<DeadLetter>, QueueError> {
        Ok(self.list(RecordSelection::record(partition, offset), 1).await?.pop())
    }

    /// Discards the selected dead letters, which unblocks later records with the same keys. The records remain in the
    /// dead-letter topic until retention deletes them.
    ///
    /// If no dead letter is left, this also unblocks the keys of those that have left their queue in another way, for
    /// example because a worker of that queue has accepted them.
    ///
    /// # Errors
    /// If the selection or the rate is invalid, or a call fails. Some dead letters may already have been discarded.
    pub async fn discard(&self, selection: RecordSelection, pace: Pace) -> Result<ChangeSummary, QueueError> {
        let mut steps = Steps::new(&self.letters, selection, pace)?;
        let mut summary = ChangeSummary::default();
        while let Some((partition, records)) = steps.next().await? {
            summary.selected += records.len() as u64;
            if !pace.dry_run {
                let offsets: Vec<u64> = records.iter().map(|record| record.offset.get()).collect();
                for record in records {
                    self.unblock(&record.into()).await?;
                }
                summary.changed += self.settle(partition, &offsets).await?;
            }
        }
        if !pace.dry_run && self.blocks_keys() {
            self.unblock_all().await?;
        }
        Ok(summary)
    }

    /// Delivers the original records of the selected dead letters again, and resets their failed attempts to 0.
    ///
    /// Normally only the delivery state of the original record is reset, so other readers of the topic see no new
    /// record. If the original was deleted or lost, a copy of the dead letter is appended. Other queues skip that copy. If the
    /// dead letter also lacks the original value, or the key that a compacted topic needs, it remains a dead letter.
    ///
    /// # Errors
    /// If the selection or the rate is invalid, or a call fails. A second redrive continues with the rest.
    pub async fn redrive(&self, selection: RecordSelection, pace: Pace) -> Result<ChangeSummary, QueueError> {
        let mut steps = Steps::new(&self.letters, selection, pace)?;
        let mut summary = ChangeSummary::default();
        while let Some((partition, records)) = steps.next().await? {
            summary.selected += records.len() as u64;
            let letters: Vec<DeadLetter> = records.into_iter().map(DeadLetter::from).collect();
            let places = originals::find(&self.source, &self.topic_id, &letters).await?;
            if pace.dry_run {
                let copyable = letters.iter().filter(|letter| self.can_copy(letter)).count();
                let found = places.iter().filter(|place| self.can_copy(&letters[place.letter])).count();
                summary.copied += (copyable - found) as u64;
                continue;
            }
            let originals = self.reset_originals(&places, letters.len()).await?;
            let mut offsets = Vec::new();
            let mut copies = Vec::new();
            for (letter, original) in letters.iter().zip(originals) {
                match original {
                    Original::Reset => {}
                    Original::Missing if self.can_copy(letter) => {
                        copies.push((letter, self.source.send(self.copy(letter, letter.to_record())).await?));
                    }
                    Original::Missing | Original::StillDead => continue,
                }
                offsets.push(letter.record.offset.get());
            }
            for (letter, delivery) in copies {
                delivery.await?;
                self.unblock(letter).await?;
                summary.copied += 1;
            }
            summary.changed += self.settle(partition, &offsets).await?;
        }
        Ok(summary)
    }

    /// Replaces a dead letter with an edited record, usually from [`DeadLetter::to_record`].
    ///
    /// The record is appended to the topic, so it comes after any waiting records with the same key. Other queues skip
    /// it, but consumer groups see it. Its delivery time, expiry time, message ID and dead-letter headers are removed.
    ///
    /// # Errors
    /// If a call fails. The dead letter is then kept, although the edited record may have been stored.
    pub async fn redrive_edited(&self, letter: &DeadLetter, edited: Record) -> Result<TaskId, QueueError> {
        let task = self.source.submit(self.copy(letter, edited)).await?;
        self.unblock(letter).await?;
        self.settle(letter.record.partition.get(), &[letter.record.offset.get()]).await?;
        Ok(task.id().clone())
    }

    /// Checks whether a copy of the dead letter can replace its original.
    fn can_copy(&self, letter: &DeadLetter) -> bool {
        letter.incomplete.is_none() && (letter.record.key.is_some() || !self.is_source_compacted)
    }

    /// Prepares `record` to replace a dead letter, and marks it so that only the source queue delivers it. The record
    /// goes to the original's partition, unless it has a different key or specifies a partition.
    fn copy(&self, letter: &DeadLetter, mut record: Record) -> Record {
        let source = letter.source_in(&self.topic_id).filter(|_| record.key == letter.record.key);
        record.partition = record.partition.or(source.map(|source| PartitionId::new(source.partition)));
        record.headers.retain(|(key, value)| is_redriven(key, value.as_deref()));
        record.header(ONLY_FOR_QUEUE, self.source.name().to_owned())
    }

    /// Makes the original records at `places` deliverable again. Returns a result for each of `count` dead letters.
    async fn reset_originals(&self, places: &[Place], count: usize) -> Result<Vec<Original>, QueueError> {
        let mut by_partition = BTreeMap::<u32, Vec<(usize, u64)>>::new();
        for place in places {
            by_partition.entry(place.partition).or_default().push((place.letter, place.offset));
        }
        let mut originals = vec![Original::Missing; count];
        for (partition, mut left) in by_partition {
            for tries in 1..=RESETS_MAX {
                let offsets: Vec<u64> = left.iter().map(|(_, offset)| *offset).collect();
                let answer = self.source.change_records(partition, &offsets, RecordAction::Redrive).await?;
                for &(index, offset) in &left {
                    originals[index] = if answer.missing.contains(&offset) {
                        Original::Missing
                    } else if answer.changed.contains(&offset) || !self.is_dead(partition, offset).await? {
                        Original::Reset
                    } else {
                        Original::StillDead
                    };
                }
                left.retain(|(index, _)| originals[*index] == Original::StillDead);
                if left.is_empty() {
                    break;
                }
                sleep(self.source.cluster.backoff.random_delay(tries)).await;
            }
        }
        Ok(originals)
    }

    /// Settles a dead letter's original record, which unblocks later records with the same key. Does nothing if the
    /// original is no longer dead, for example because it was replayed.
    async fn unblock(&self, letter: &DeadLetter) -> Result<(), QueueError> {
        if self.blocks_keys()
            && let Some(source) = letter.source_in(&self.topic_id)
            && self.is_dead(source.partition, source.offset).await?
            && !originals::is_replaced(&self.source, source, letter).await?
        {
            self.source.change_records(source.partition, &[source.offset], RecordAction::Settle).await?;
        }
        Ok(())
    }

    /// Unblocks the keys of all dead records, as long as no dead letter is left.
    async fn unblock_all(&self) -> Result<(), QueueError> {
        let dead = RecordSelection { states: vec![RecordState::Dead], ..RecordSelection::default() };
        let mut steps = Steps::new(&self.source, dead, Pace::default())?;
        // The dead records are listed before the check, so a record that dies later keeps blocking its key.
        while let Some((partition, records)) = steps.next().await?
            && self.list(RecordSelection::default(), 1).await?.is_empty()
        {
            let offsets: Vec<u64> = records.iter().map(|record| record.offset.get()).collect();
            self.source.change_records(partition, &offsets, RecordAction::Settle).await?;
        }
        Ok(())
    }

    fn blocks_keys(&self) -> bool {
        self.source.listing().config("on_dead_letter") == Some("block")
    }

    async fn is_dead(&self, partition: u32, offset: u64) -> Result<bool, QueueError> {
        match self.source.task_at(partition, offset).status().await {
            Ok(task) => Ok(task.status.state == RecordState::Dead),
            // A forced recovery has lost the record.
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn settle(&self, partition: u32, offsets: &[u64]) -> Result<u64, QueueError> {
        Ok(self.letters.change_records(partition, offsets, RecordAction::Settle).await?.changed.len() as u64)
    }
}
