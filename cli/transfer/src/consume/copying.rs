//! Writes the records of `tidelog consume`.

mod last;

use std::collections::HashMap;
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt as _, stream};
use tidelog_client::{ConsumedRecord, Consumer, PartitionId, Rebalance, TopicName};
use tidelog_command::terminal::note;
use tidelog_records::RunError;
use tidelog_records::output::{RecordOutput, closed};
use tidelog_records::runtime::Interrupt;
use tidelog_records::selector::Selector;

pub(super) use self::last::Last;

/// The maximum number of records that a group member reads before it flushes standard output.
const WRITTEN_TOGETHER: u64 = 10_000;

/// The reason, other than an error, why the command stopped writing records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// All requested records have been written, or the output was closed.
    Complete,
    /// A signal asked the command to end.
    Interrupted,
}

/// Completes when the group has committed the ends of `--exit-at-end`; never without that flag.
pub(super) type GroupEnd = LocalBoxFuture<'static, Result<(), RunError>>;

/// Copies records from a consumer to the standard output.
pub(super) struct Copying {
    /// The output, which the caller flushes at the end.
    pub output: RecordOutput,
    /// Decodes and filters the records.
    pub selector: Selector,
    /// Ends the copying of a group member.
    pub group_end: GroupEnd,
    /// Ends the copying.
    pub interrupt: Interrupt,
    /// The value of `--count`.
    pub count: Option<u64>,
    /// The number of records written so far.
    pub written: u64,
}

impl Copying {
    /// Writes records until there is a reason to [`End`]. A group member also marks them for its next commit.
    ///
    /// # Errors
    /// The consumer stops, or the output cannot be written.
    pub(super) async fn run(&mut self, consumer: &mut Consumer, is_member: bool) -> Result<End, RunError> {
        let copied = async { if is_member { self.copy_as_member(consumer).await } else { self.copy(consumer).await } };
        tokio::select! {
            ended = copied => ended,
            () = closed() => Ok(End::Complete),
        }
    }

    /// Writes records, and marks them for the next commit. Stops after --count records, or when the output is closed.
    async fn copy_as_member(&mut self, consumer: &mut Consumer) -> Result<End, RunError> {
        let mut unwritten = Unwritten::default();
        let mut read_count = 0_u64;
        // An unread event holds its revoked partitions, so events are read only while all records are marked.
        let mut rebalances = stream::iter(consumer.rebalances().await).flatten().inspect(note_loss);
        while self.count.is_none_or(|count| self.written < count) && !self.output.is_closed() {
            let next = match consumer.next().now_or_never() {
                _ if self.interrupt.is_asked() => {
                    unwritten.finish(consumer, &mut self.output)?;
                    return Ok(End::Interrupted);
                }
                Some(next) => next,
                None => {
                    unwritten.finish(consumer, &mut self.output)?;
                    tokio::select! {
                        () = self.interrupt.asked() => return Ok(End::Interrupted),
                        Some(_) = rebalances.next() => continue,
                        reached = &mut self.group_end => return reached.map(|()| End::Complete),
                        next = consumer.next() => next,
                    }
                }
            };
            let Some(record) = next else { break };
            let mut record = record?;
            match self.selector.select(&mut record).await {
                Ok(true) => self.write(&record)?,
                Ok(false) => {}
                Err(error) => {
                    // The group resumes at this record.
                    unwritten.finish(consumer, &mut self.output)?;
                    return Err(error.into());
                }
            }
            unwritten.add(record);
            read_count += 1;
            if read_count.is_multiple_of(WRITTEN_TOGETHER) {
                unwritten.finish(consumer, &mut self.output)?;
                while let Some(Some(_)) = rebalances.next().now_or_never() {}
            }
        }
        unwritten.finish(consumer, &mut self.output)?;
        Ok(End::Complete)
    }

    /// Writes records. Stops after --count records, at the end of the range, or when the output is closed.
    async fn copy(&mut self, consumer: &mut Consumer) -> Result<End, RunError> {
        let most = self.count.unwrap_or(u64::MAX);
        while self.written < most && !self.output.is_closed() {
            let next = match consumer.next_batch().now_or_never() {
                _ if self.interrupt.is_asked() => return Ok(End::Interrupted),
                Some(next) => next,
                None => {
                    // No record is available now, so flush the output.
                    self.output.flush()?;
                    tokio::select! {
                        () = self.interrupt.asked() => return Ok(End::Interrupted),
                        next = consumer.next_batch() => next,
                    }
                }
            };
            let Some(batch) = next else { break };
            for record in batch?.records()? {
                let mut record = record?;
                if self.selector.is_idle() || self.selector.select(&mut record).await? {
                    self.write(&record)?;
                }
                if self.written == most {
                    break;
                }
            }
        }
        Ok(End::Complete)
    }

    fn write(&mut self, record: &ConsumedRecord) -> Result<(), RunError> {
        self.output.write(record)?;
        self.written += 1;
        Ok(())
    }
}

fn note_loss(rebalance: &Rebalance) {
    if matches!(rebalance, Rebalance::Lost(_)) {
        note(format_args!(
            "this member has lost its partitions, so its last records may be printed again; it could not reach the \
             group, or the reader of its output delayed a rebalance for a minute"
        ));
    }
}

/// For each partition, the last record that a group member has read but not yet flushed to standard output.
#[derive(Default)]
struct Unwritten {
    /// The newest of these records. It is kept apart, because the next record is usually of the same partition.
    newest: Option<ConsumedRecord>,
    /// The last record of each earlier run of records from one partition.
    earlier: HashMap<(Arc<TopicName>, PartitionId), ConsumedRecord>,
}

impl Unwritten {
    fn add(&mut self, record: ConsumedRecord) {
        let is_other =
            |newest: &mut ConsumedRecord| newest.partition != record.partition || newest.topic != record.topic;
        if let Some(newest) = self.newest.take_if(is_other) {
            self.earlier.insert((Arc::clone(&newest.topic), newest.partition), newest);
        }
        self.newest = Some(record);
    }

    /// Flushes the output, then marks the records for the next commit.
    fn finish(&mut self, consumer: &Consumer, output: &mut RecordOutput) -> Result<(), RunError> {
        output.flush()?;
        if !output.is_closed() {
            let Self { newest, earlier } = std::mem::take(self);
            earlier.values().chain(&newest).for_each(|record| consumer.mark_processed(record));
        }
        Ok(())
    }
}
