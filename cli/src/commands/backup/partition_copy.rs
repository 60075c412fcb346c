//! Copies the records of partitions into the files of a backup, while retention and compaction change their logs.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tidelog_client::{Client, Consumer, ErrorCode, Offset, OutOfRange, Position};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::terminal::note;
use tidelog_command::topic_configs::Cleanup;
use tidelog_command::views::offsets::Place;
use tokio::time::{Instant, timeout};

use super::manifest::BackedUpPartition;
use super::partition_files::PartitionFiles;
use super::save::{Copied, TopicBackup};

/// How long the copy waits for a batch before it looks why none comes.
const SILENCE: Duration = Duration::from_millis(100);

/// How long records may be unreadable. An operator or another replica may repair them meanwhile.
const DAMAGE_AWAITED: Duration = Duration::from_secs(60);

/// The copy of some partitions of a topic.
pub(super) struct PartitionCopy<'a> {
    pub(super) backup: &'a TopicBackup,
    pub(super) client: &'a Client,
    /// `None` if the user may not see the configs. The topic then counts as compacted, which loses nothing.
    pub(super) cleanup: Option<Cleanup>,
    pub(super) copied: &'a mut Copied,
}

struct Partition {
    number: u32,
    /// The offsets to copy.
    range: Range<Offset>,
    /// The end of the last batch that was copied.
    next: Offset,
    /// The first offsets that had no batch.
    gap: Option<Range<Offset>>,
    files: PartitionFiles,
}

/// What a wait for a batch has brought.
enum Step {
    Copied(usize),
    Silence,
    End,
}

impl PartitionCopy<'_> {
    /// Copies consecutive partitions at least up to their `ends` (exclusive), and makes their files durable.
    pub(super) async fn run(
        mut self,
        numbers: &[u32],
        ends: &[Offset],
    ) -> Result<Vec<BackedUpPartition>, CommandError> {
        let began = Instant::now();
        let mut partitions = self.plan(numbers, ends).await?;

        let mut builder = self.client.consumer().out_of_range(OutOfRange::Earliest);
        for Partition { number, range, .. } in &partitions {
            builder = builder.assign_until(&self.backup.topic, *number, Position::Offset(range.start), range.end);
        }
        let mut consumer = builder.build().await?;
        let mut progress_at = Instant::now();
        while !matches!(self.step(&mut consumer, &mut partitions, &mut progress_at).await?, Step::End) {}
        drop(consumer.close().await);

        if self.cleanup.is_none_or(|cleanup| cleanup.compacts) {
            self.catch_up(numbers, &mut partitions, began).await?;
        } else {
            self.name_deleted(numbers, &partitions).await?;
        }
        let finish = |Partition { range, files, .. }| {
            Ok(BackedUpPartition { start: range.start.get(), end: range.end.get(), next_files: files.finish()? })
        };
        partitions.into_iter().map(finish).collect()
    }

    /// Chooses the offsets to copy. A partition whose retention has passed its end gets a new one.
    async fn plan(&self, numbers: &[u32], ends: &[Offset]) -> Result<Vec<Partition>, CommandError> {
        let starts = self.offsets(numbers, Place::Start).await?;
        let new_ends = self.offsets(numbers, Place::End).await?;
        let mut partitions = Vec::new();
        for (place, &number) in numbers.iter().enumerate() {
            let start = starts[place];
            let mut end = ends[place];
            if start > end {
                let topic = &self.backup.topic;
                note(format_args!(
                    "retention has deleted {topic}/{number} up to offset {start} since the backup began, so the backup \
                     has its newer records"
                ));
                end = new_ends[place].max(start);
            }
            let files = PartitionFiles::create(&self.backup.dir, number, self.backup.file_size)?;
            partitions.push(Partition { number, range: start..end, next: start, gap: None, files });
        }
        Ok(partitions)
    }

    /// Copies the next batch, if one comes soon.
    async fn step(
        &mut self,
        consumer: &mut Consumer,
        partitions: &mut [Partition],
        progress_at: &mut Instant,
    ) -> Result<Step, CommandError> {
        let Ok(next) = timeout(SILENCE, consumer.next_batch()).await else {
            let damage = consumer.read_fault().filter(|fault| fault.code == Some(ErrorCode::CorruptLog));
            return match damage.filter(|_| progress_at.elapsed() >= DAMAGE_AWAITED) {
                Some(fault) => Err(BackupError::Unreadable { cause: fault.message }.into()),
                None => Ok(Step::Silence),
            };
        };
        let Some(batch) = next.transpose()? else { return Ok(Step::End) };
        *progress_at = Instant::now();

        let place = (batch.partition().get() - partitions[0].number) as usize;
        let partition = &mut partitions[place];
        let header = batch.stored().header();
        let stored = batch.stored().bytes();
        if header.base_offset() > partition.next.next() {
            partition.gap.get_or_insert(partition.next..header.base_offset());
        }
        partition.next = header.last_offset().next();
        partition.files.write(header.base_offset(), stored)?;

        // A restore reads the whole batch, also if the log start has moved into it since the copy began.
        self.copied.totals.add_stored(batch.stored(), partition.range.start)?;
        self.copied.layout.add(partition.number, stored);
        self.copied.bytes += stored.len() as u64;
        self.copied.progress.advance(stored.len() as u64);
        Ok(Step::Copied(place))
    }

    /// Copies compacted partitions on until each was read to its current end. Compaction may have removed a record of the
    /// copied offsets for a later one, and the backup would then lack that key.
    async fn catch_up(
        &mut self,
        numbers: &[u32],
        partitions: &mut [Partition],
        began: Instant,
    ) -> Result<(), CommandError> {
        let topic = &self.backup.topic;
        let ends = self.offsets(numbers, Place::End).await?;
        let mut behind: BTreeSet<usize> =
            (0..partitions.len()).filter(|at| partitions[*at].range.end < ends[*at]).collect();
        if behind.is_empty() {
            return Ok(());
        }
        let start = |place: &usize| (topic, numbers[*place], Position::Offset(partitions[*place].range.end));
        let builder = self.client.consumer().out_of_range(OutOfRange::Earliest).assign(behind.iter().map(start));
        let mut consumer = builder.build().await?;
        let mut progress_at = Instant::now();
        let mut asked_at = Instant::now();
        while !behind.is_empty() {
            let mut reached = Vec::new();
            if let Step::Copied(place) = self.step(&mut consumer, partitions, &mut progress_at).await? {
                reached.extend(consumer.high_watermark(topic, numbers[place]).ok().flatten().map(|end| (place, end)));
            }
            // Transactions keep the readable end below the high watermark.
            if asked_at.elapsed() >= SILENCE {
                reached.extend(self.offsets(numbers, Place::End).await?.into_iter().enumerate());
                asked_at = Instant::now();
            }
            for (place, end) in reached {
                let partition = &mut partitions[place];
                let position = consumer.position(topic, partition.number).ok().flatten().unwrap_or_default();
                let position = position.max(partition.next);
                if position >= end && behind.remove(&place) {
                    partition.range.end = position;
                    // The partition is assigned, so this cannot fail.
                    drop(consumer.pause(topic, partition.number));
                }
            }
            self.check_tombstones(began)?;
        }
        drop(consumer.close().await);
        Ok(())
    }

    /// Fails if a tombstone may have expired since the copy began. The key that it deletes would then come back.
    fn check_tombstones(&self, began: Instant) -> Result<(), BackupError> {
        let kept = self.cleanup.and_then(Cleanup::tombstones_kept).unwrap_or(Duration::MAX);
        if began.elapsed() <= kept {
            return Ok(());
        }
        Err(BackupError::Overtaken { topic: self.backup.topic.clone() })
    }

    /// Names the offsets that retention has deleted before the copy reached them.
    async fn name_deleted(&self, numbers: &[u32], partitions: &[Partition]) -> Result<(), CommandError> {
        for (partition, start) in partitions.iter().zip(self.offsets(numbers, Place::Start).await?) {
            // A single offset without a batch is the marker of a transaction.
            let tail = Some(partition.next..partition.range.end).filter(|tail| tail.start.next() < tail.end);
            if let Some(gap) = partition.gap.clone().or(tail).filter(|gap| gap.end <= start) {
                note(format_args!(
                    "the backup of {}/{} lacks records between offsets {} and {}, which retention deleted meanwhile",
                    self.backup.topic,
                    partition.number,
                    gap.start,
                    start.min(partition.range.end)
                ));
            }
        }
        Ok(())
    }

    async fn offsets(&self, numbers: &[u32], place: Place) -> Result<Vec<Offset>, CommandError> {
        self.backup.offsets(self.client, numbers, place).await
    }
}
