//! `tidelog backup`: copies a topic into files.
//!
//! ```text
//! DIR/0.log, 1.log, ...   the record batches of each partition, as stored: a plain Kafka log
//! DIR/0/OFFSET.log        further files of a partition of 2 GiB or more, since Kafka's tools open only smaller files
//! DIR/queues.json         the queues of the topic, with their configs, schedules and delivery state
//! DIR/dead-letters/TOPIC  a backup of each dead-letter topic of these queues
//! DIR/backup.json         written last: a backup without it is incomplete
//! ```

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde_json::json;
use tidelog_client::{Client, IsolationLevel, Offset, TopicDescription};
use tidelog_command::error::{BackupError, CommandError, Interrupted};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{ByteCount, Counted, Output, Progress, note};
use tidelog_command::topic_configs::{Cleanup, Configs, config, own_configs, unfinished_restore};
use tidelog_command::views::groups::committed_in;
use tidelog_command::views::offsets::Place;
use tidelog_command::views::partitions::{chosen, offsets_at};
use tidelog_command::views::transactions::{HeldBack, held_back};
use tidelog_raft::metadata::TopicConfigKey;
use tidelog_records::Totals;

use super::manifest::{AMQP_NOTE, GroupOffsets, Manifest};
use super::partition_copy::PartitionCopy;
use super::partition_files::Layout;
use super::queues::{self, SavedQueues};

/// How many partitions are copied at a time. Each has an open file.
const PARTITIONS_AT_ONCE: usize = 64;

#[derive(Clone, Debug)]
pub(super) struct TopicBackup {
    pub(super) topic: String,
    pub(super) dir: PathBuf,
    pub(super) file_size: u64,
    pub(super) connection: Connection,
}

impl TopicBackup {
    pub(super) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move { self.back_up(options, interrupt).await })
    }

    async fn back_up(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let interrupted = Interrupted::before("any record was copied");
        let client = interrupt.cancels(interrupted.clone(), self.connection.connect()).await?;
        let source = interrupt.cancels(interrupted, self.source(&client)).await?;
        create_dir(&self.dir)?;
        match queues::resting(&client.admin(), Some(&self.topic)).await {
            Ok(omissions) => omissions.iter().for_each(|omission| note(format_args!("the backup lacks {omission}"))),
            Err(error) => note(format_args!("the backup lacks any resting queues of a mirror: {error}")),
        }
        let mut copied = Copied::new(options);
        let written = tokio::select! {
            written = self.write_with_dead_letters(&client, &source, &mut copied) => written,
            () = interrupt.asked() => {
                Err(Interrupted::after(Counted(copied.totals.records, "record", "records")).into())
            }
        };
        let Copied { totals, bytes, progress, .. } = copied;
        drop(progress);
        written.map_err(|error| BackupError::Unfinished { dir: self.dir.clone(), cause: error.to_string() })?;
        let SavedQueues { saved, omitted } = &source.queues;
        let names: Vec<&str> = saved.iter().map(|queue| queue.summary.queue.as_str()).collect();
        let records = Counted(totals.records, "record", "records");
        let size = ByteCount(bytes);
        let dir = self.dir.display();
        let mut output = Output::new(options.output);
        output.line(format_args!("topic {}: {records} backed up to {dir} ({size})", self.topic), || {
            json!({
                "type": "backup",
                "topic": self.topic,
                "bytes": bytes,
                "totals": totals,
                "queues": names,
                "omitted_queues": omitted,
            })
        })?;
        for queue in saved {
            output.heading(format_args!("{} is backed up with its state", queue.summary))?;
        }
        for queue in omitted.iter().flatten() {
            output.heading(format_args!("{queue} is not backed up"))?;
        }
        output.finish()?;
        if source.omits_amqp {
            note(AMQP_NOTE);
        }
        Ok(Outcome::Done)
    }

    /// Backs up the dead-letter topics of the queues, then the topic itself.
    async fn write_with_dead_letters(
        &self,
        client: &Client,
        source: &Source,
        copied: &mut Copied,
    ) -> Result<(), CommandError> {
        let topics = source.queues.saved.iter().filter_map(|queue| queue.summary.dead_letter_topic.as_ref());
        for topic in topics.collect::<BTreeSet<_>>() {
            let inner = Self { topic: topic.clone(), dir: queues::dead_letters_dir(&self.dir, topic), ..self.clone() };
            match inner.source(client).await {
                Ok(source) if source.queues.omitted == Some(Vec::new()) => {
                    create_dir(&inner.dir)?;
                    inner.write(client, &source, copied).await?;
                    copied.totals = Totals::default();
                }
                Ok(_) => note(format_args!("the backup lacks the dead letters in topic {topic}")),
                Err(error) => note(format_args!("the backup lacks the dead letters in topic {topic}: {error}")),
            }
        }
        self.write(client, source, copied).await
    }

    /// Copies each partition up to its end offset (exclusive), and completes the backup.
    pub(super) async fn write(
        &self,
        client: &Client,
        source: &Source,
        copied: &mut Copied,
    ) -> Result<(), CommandError> {
        let mut partitions = Vec::new();
        let numbers: Vec<u32> = (0..).take(source.ends.len()).collect();
        for (numbers, ends) in numbers.chunks(PARTITIONS_AT_ONCE).zip(source.ends.chunks(PARTITIONS_AT_ONCE)) {
            let copy = PartitionCopy { backup: self, client, cleanup: Cleanup::of(&source.topic), copied };
            partitions.extend(copy.run(numbers, ends).await?);
        }
        let manifest = Manifest {
            topic: self.topic.clone(),
            partitions,
            configs: saved_configs(source),
            totals: copied.totals,
            groups: source.groups.clone().unwrap_or_default(),
            omits_groups: source.groups.is_none(),
            queues_checksum: queues::write(&self.dir, &source.queues.saved)?,
            omitted_queues: source.queues.omitted.clone(),
            omits_amqp: source.omits_amqp,
        };
        manifest.write(&self.dir)
    }

    /// Looks up the topic, its queues, its log end offsets, and the offsets that groups have committed for it.
    async fn source(&self, client: &Client) -> Result<Source, CommandError> {
        let topic = client.admin().describe_topic(&self.topic).await?;
        unfinished_restore(&topic).into_iter().for_each(note);
        // Every topic has configs, and brokers hide all of them from a caller without the permission.
        if topic.configs.is_empty() {
            note(format_args!(
                "the backup lacks the configs of the topic, so a restore would use the default retention and cleanup \
                 policy; to save them, you need the permission describe-configs on topic:{}",
                self.topic
            ));
        }
        // Read the groups and queues before the log end offsets: consumers keep committing, and no committed offset in
        // the backup may be beyond the copied records.
        let groups = match committed_in(&client.admin(), &self.topic).await {
            Ok(groups) => Some(groups),
            Err(error) => {
                note(format_args!("the backup lacks the committed offsets of consumer groups: {error}"));
                None
            }
        };
        let queues = SavedQueues::of(client, &topic).await;
        let ends = self.offsets(client, &chosen(&topic, &[])?, Place::End).await?;
        for HeldBack { offset, transaction } in held_back(&client.admin(), &topic).await {
            note(format_args!(
                "the backup of {}/{} ends at offset {offset} or earlier, where a transaction is open",
                self.topic, transaction.partition
            ));
        }
        let omits_amqp = queues.may_serve_amqp(client).await;
        Ok(Source { topic, groups, queues, omits_amqp, ends })
    }

    pub(super) async fn offsets(
        &self,
        client: &Client,
        partitions: &[u32],
        place: Place,
    ) -> Result<Vec<Offset>, CommandError> {
        Ok(offsets_at(&client.admin(), &self.topic, partitions, place, IsolationLevel::ReadCommitted).await?)
    }
}

/// The topic to back up, as it was when the backup started.
pub(super) struct Source {
    pub(super) topic: TopicDescription,
    /// `None` if the groups could not be listed.
    pub(super) groups: Option<GroupOffsets>,
    pub(super) queues: SavedQueues,
    pub(super) omits_amqp: bool,
    /// The last stable offset of each partition.
    pub(super) ends: Vec<Offset>,
}

/// Totals over all partitions that were copied.
pub(super) struct Copied {
    pub(super) totals: Totals,
    pub(super) layout: Layout,
    pub(super) bytes: u64,
    pub(super) progress: Progress,
}

impl Copied {
    pub(super) fn new(options: Options) -> Self {
        Self {
            totals: Totals::default(),
            layout: Layout::default(),
            bytes: 0,
            progress: Progress::bytes(options.quiet),
        }
    }
}

/// Creates the directory of a backup, which only its owner can enter, and its parents. Fails if the directory exists.
pub(super) fn create_dir(dir: &Path) -> Result<(), CommandError> {
    let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
    let made = parent.map_or(Ok(()), fs::create_dir_all).and_then(|()| DirBuilder::new().mode(0o700).create(dir));
    made.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => BackupError::Exists { dir: dir.to_owned() }.into(),
        _ => CommandError::at(dir)(error),
    })
}

/// Returns the topic's own configs, and the defaults that decide what it removes. Another cluster has other defaults.
fn saved_configs(source: &Source) -> Configs {
    let mut configs = own_configs(&source.topic);
    configs.extend(Cleanup::of(&source.topic).map_or_default(Cleanup::configs));
    let key = TopicConfigKey::QueueHoldMaxMs;
    if let Some(hold) = config(&source.topic, key).filter(|_| !source.queues.saved.is_empty()) {
        configs.insert(key.to_string(), hold.to_owned());
    }
    configs
}
