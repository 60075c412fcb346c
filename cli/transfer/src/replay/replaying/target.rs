//! The target of a replay.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;

use tidelog_client::{ConsumedRecord, Producer};
use tidelog_records::RunError;
use tidelog_records::copy::copy;
use tidelog_records::deliveries::Deliveries;
use tidelog_records::format::OutputRecord;
use tidelog_records::output::RecordOutput;

use super::copied::Copied;
use super::state::ReplayState;

/// The size of the write buffer when the target is a file.
const BUFFER_BYTES: usize = 256 * 1024;

/// An open target.
pub(crate) struct Target(Open);

enum Open {
    Stdout(RecordOutput),
    File { path: PathBuf, file: File, format: OutputRecord, buffer: Vec<u8>, bytes: u64 },
    Topic(Box<TopicTarget>),
}

/// A topic as the target of a replay.
struct TopicTarget {
    name: String,
    producer: Producer,
    deliveries: Deliveries<()>,
    /// Tracks which records the target already has. `None` if source and target have different partition counts, in
    /// which case records are partitioned by key.
    copied: Option<Copied>,
}

impl Target {
    /// Creates a target that writes to the standard output.
    pub(crate) fn stdout(format: OutputRecord) -> Self {
        Self(Open::Stdout(RecordOutput::new(format)))
    }

    /// Creates a target that appends to a file, whose length is `bytes`.
    pub(crate) fn file(path: PathBuf, file: File, format: OutputRecord, bytes: u64) -> Self {
        Self(Open::File { path, file, format, buffer: Vec::with_capacity(BUFFER_BYTES), bytes })
    }

    /// Creates a target that produces to a topic. With `copied`, records keep their partition.
    pub(crate) fn topic(name: String, producer: Producer, copied: Option<Copied>) -> Self {
        Self(Open::Topic(Box::new(TopicTarget { name, producer, deliveries: Deliveries::default(), copied })))
    }

    /// Writes or buffers a record.
    pub(super) async fn write(&mut self, record: &ConsumedRecord) -> Result<(), RunError> {
        match &mut self.0 {
            Open::Stdout(output) => output.write(record),
            Open::File { format, buffer, .. } => {
                format.write(record, buffer);
                if buffer.len() < BUFFER_BYTES { Ok(()) } else { self.flush() }
            }
            Open::Topic(topic) => topic.write(record).await,
        }
    }

    /// Writes the buffered records, so that readers of a slow replay see each record when it is due.
    pub(super) fn flush(&mut self) -> Result<(), RunError> {
        match &mut self.0 {
            Open::Stdout(output) => output.flush(),
            Open::File { path, file, buffer, bytes, .. } => {
                file.write_all(buffer).map_err(RunError::at(path))?;
                *bytes += buffer.len() as u64;
                buffer.clear();
                Ok(())
            }
            // The producer needs no flush to send its records, so just check whether any have failed.
            Open::Topic(topic) => {
                topic.deliveries.collect_ready();
                topic.failure()
            }
        }
    }

    /// Waits until all records are durable, then notes the end of the target in `state`. Returns `false` if that end
    /// is unknown. The state that was stored before is then still valid.
    ///
    /// # Errors
    /// A record was not written.
    pub(crate) async fn note(&mut self, state: &mut ReplayState) -> Result<bool, RunError> {
        state.bytes = self.make_durable().await?;
        Ok(if let Open::Topic(topic) = &mut self.0 { topic.note(state).await } else { true })
    }

    /// Waits until all records are durable. Returns the length of the file; 0 for other targets.
    ///
    /// # Errors
    /// A record was not written.
    pub(crate) async fn make_durable(&mut self) -> Result<u64, RunError> {
        self.flush()?;
        match &mut self.0 {
            Open::Stdout(_) => Ok(0),
            Open::File { path, file, bytes, .. } => {
                file.sync_data().map_err(RunError::at(path))?;
                Ok(*bytes)
            }
            Open::Topic(topic) => {
                // Cannot fail: the producer is still open.
                drop(topic.producer.flush().await);
                topic.deliveries.collect_all().await;
                topic.failure().map(|()| 0)
            }
        }
    }

    /// Checks whether the output is closed.
    pub(super) const fn is_closed(&self) -> bool {
        match &self.0 {
            Open::Stdout(output) => output.is_closed(),
            Open::File { .. } | Open::Topic(_) => false,
        }
    }
}

impl TopicTarget {
    async fn write(&mut self, record: &ConsumedRecord) -> Result<(), RunError> {
        if let Some(copied) = &mut self.copied
            && copied.has(record).await?
        {
            return Ok(());
        }
        let sent = self.producer.send(copy(record, &self.name, self.copied.is_some())).await;
        let counts = self.deliveries.counts();
        let delivery = sent.map_err(|error| RunError::NotReplayed(error.to_string(), counts))?;
        self.deliveries.push((), delivery).await;
        self.failure()
    }

    /// Stores the target topic's end offsets in `state`. Returns `false` if they cannot be looked up.
    async fn note(&mut self, state: &mut ReplayState) -> bool {
        if let Some(copied) = &mut self.copied {
            return copied.note(state).await;
        }
        state.partitions.iter_mut().for_each(|partition| partition.copied = None);
        true
    }

    fn failure(&mut self) -> Result<(), RunError> {
        let Some(((), error)) = self.deliveries.take_failure() else { return Ok(()) };
        Err(RunError::NotReplayed(error.to_string(), self.deliveries.counts()))
    }
}
