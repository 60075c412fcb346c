//! `tidelog restore`: creates a topic from a backup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::json;
use tidelog_client::{
    Admin, AdminError, Client, ClusterConfig, Compression, ConfigChange, ErrorCode, NewTopic, Partitioning, QueueError,
};
use tidelog_command::error::{BackupError, CommandError, Interrupted};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{Counted, Output, Progress, Table, note, or_dash, printable};
use tidelog_command::topic_configs::{Configs, unfinished_restore};
use tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_raft::metadata::RESTORING;
use tidelog_raft::metadata::{ORDINARY_BATCH_BYTES_MAX, TopicConfigKey};
use tidelog_records::Totals;

use super::groups;
use super::manifest::{AMQP_NOTE, Manifest};
use super::queues::{self, SavedQueue};
use super::restoring::{Renumbered, Restoring};

#[derive(Clone, Debug)]
pub(super) struct TopicRestore {
    pub(super) topic: String,
    pub(super) dir: PathBuf,
    pub(super) groups: bool,
    pub(super) queues: bool,
    pub(super) only_groups: Vec<String>,
    pub(super) connection: Connection,
}

/// A backup on disk.
pub(super) struct Saved {
    pub(super) dir: PathBuf,
    pub(super) manifest: Manifest,
    pub(super) queues: Vec<SavedQueue>,
}

impl Saved {
    pub(super) fn read(path: &Path) -> Result<Self, CommandError> {
        let (dir, manifest) = Manifest::read(path)?;
        let queues = manifest.queues_checksum.map_or(Ok(Vec::new()), |checksum| queues::read(&dir, checksum))?;
        Ok(Self { dir, manifest, queues })
    }

    /// Returns an empty conversion for the offsets that groups and queues have in a partition.
    pub(super) fn renumbering(&self, partition: u32) -> Renumbered {
        let committed = self.manifest.groups.values().filter_map(|offsets| offsets.get(&partition).copied());
        Renumbered::new(committed.chain(self.queues.iter().flat_map(|queue| queue.offsets(partition as usize))))
    }
}

impl TopicRestore {
    pub(super) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        if !self.only_groups.is_empty() {
            return running::run(self.restore_only_groups(options));
        }
        running::run_in_order(move |interrupt| async move { self.restore(options, interrupt).await })
    }

    async fn restore(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let saved = Saved::read(&self.dir)?;
        let (manifest, totals) = (&saved.manifest, saved.manifest.totals);
        // The queue of a dead-letter topic exists only with the queue that writes to it.
        let restorable = |queue: &&SavedQueue| !queue.summary.queue.ends_with(DLQ_SUFFIX);
        let queues: Vec<&SavedQueue> = saved.queues.iter().filter(restorable).collect();
        self.check_saved(manifest, &queues)?;
        let interrupted = Interrupted::before("anything was restored");
        let client = interrupt.cancels(interrupted.clone(), self.connection.connect()).await?;
        interrupt.cancels(interrupted, self.check_free(&client, manifest, &queues)).await?;
        let partitions = self.restore_topic(&client, &saved, options, &mut interrupt).await?;
        let restored = if self.queues { &queues[..] } else { &[] };
        self.complete(&client, (&saved, restored), &partitions, options, &mut interrupt).await?;
        let left_out = queues.iter().filter(|_| !self.queues).map(|queue| &queue.summary);
        let omitted = manifest.omitted_queues.as_ref().map(|omitted| left_out.chain(omitted).collect::<Vec<_>>());
        let mut output = Output::new(options.output);
        let records = Counted(totals.records, "record", "records");
        output.line(
            format_args!("topic {} was restored with {records} from {}", self.topic, self.dir.display()),
            || {
                json!({
                    "type": "restored",
                    "topic": self.topic,
                    "from": manifest.topic,
                    "totals": totals,
                    "omitted_queues": omitted,
                })
            },
        )?;
        self.partitions_table(&partitions).write(&mut output)?;
        if !manifest.configs.contains_key(TopicConfigKey::RetentionMs.as_str()) {
            output.heading("the backup does not say how long records were kept, so this cluster's defaults apply")?;
        }
        self.name_omitted_queues(manifest, &mut output)?;
        output.flush()?;
        let mut failed = Vec::new();
        if self.groups {
            failed = groups::commit(&client.admin(), &self.topic, &manifest.groups, &partitions, &mut output).await?;
        } else if !manifest.groups.is_empty() {
            let groups = Counted(manifest.groups.len() as u64, "group", "groups");
            output.heading(format_args!(
                "the committed offsets of {groups} are not restored, because --groups is not set"
            ))?;
        }
        for SavedQueue { summary, .. } in queues {
            if self.queues {
                let object =
                    json!({ "type": "queue", "queue": summary.queue, "topic": self.topic, "backlog": summary.backlog });
                output.line(format_args!("{summary} is restored"), || object)?;
            } else {
                output.heading(format_args!("{summary} is not restored, because --queues is not set"))?;
            }
        }
        output.finish()?;
        if manifest.omits_amqp {
            note(AMQP_NOTE);
        }
        self.outcome(failed)
    }

    /// Fails if the backup could not save what a flag asks for. A topic without groups or queues is no error.
    fn check_saved(&self, manifest: &Manifest, queues: &[&SavedQueue]) -> Result<(), BackupError> {
        if self.groups && manifest.groups.is_empty() {
            if manifest.omits_groups {
                return Err(BackupError::NoGroups { topic: self.topic.clone() });
            }
            note("the backup holds no committed offsets: there were none, or its user could not see the groups");
        }
        if self.queues && queues.is_empty() {
            if manifest.omitted_queues.as_ref().is_none_or(|omitted| !omitted.is_empty()) {
                return Err(BackupError::NoQueues { topic: self.topic.clone() });
            }
            note("the backup holds no queues: there were none, or its user could not see them");
        }
        Ok(())
    }

    /// Creates the topic with its records, or else leaves none.
    async fn restore_topic(
        &self,
        client: &Client,
        saved: &Saved,
        options: Options,
        interrupt: &mut Interrupt,
    ) -> Result<Vec<Renumbered>, CommandError> {
        let (admin, manifest) = (client.admin(), &saved.manifest);
        let partition_count = u32::try_from(manifest.partitions.len()).unwrap_or(u32::MAX);
        let topic = NewTopic::new(&self.topic).partitions(partition_count);
        check_tiering(&admin, &self.topic, &manifest.configs).await?;
        let mut own = manifest.configs.clone();
        if compacts(&own) {
            // The user may lack the permission to list the defaults.
            keep_local(&mut own, &admin.describe_cluster_configs().await.unwrap_or_default());
        }
        let own = own.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let others = own.filter(|(key, _)| RESTORING.iter().all(|(open, _)| open != key));
        // Setting this config needs cluster version 3, which only a restore of queues may assume.
        let has_queues = self.queues && !saved.queues.is_empty();
        let others = others.filter(|config| has_queues || *config != (TopicConfigKey::QueueHoldMaxMs.as_str(), "none"));
        let size_key = TopicConfigKey::BatchBytesMax.as_str();
        let configs = others.chain(RESTORING).filter(|(key, _)| *key != size_key);
        let topic = configs.fold(topic, |topic, (key, value)| topic.config(key, value));
        match admin.create_topic(topic.clone().config(size_key, TOPIC_BATCH_BYTES_MAX.to_string())).await {
            Err(AdminError::Refused { error, .. })
                if matches!(error.code, Some(ErrorCode::InvalidConfig | ErrorCode::UnsupportedVersion)) =>
            {
                admin.create_topic(topic.config(size_key, ORDINARY_BATCH_BYTES_MAX.to_string())).await?
            }
            created => created?,
        };

        let mut totals = Totals::default();
        let filled = tokio::select! {
            filled = self.fill(client, saved, &mut totals, options) => filled,
            () = interrupt.asked() => {
                interrupt.explain(format_args!("deleting topic {}, which is incomplete", self.topic));
                let all = Counted(manifest.totals.records, "record", "records");
                Err(Interrupted::after(format_args!("{} of {all}", totals.records)).into())
            }
        };
        match filled {
            Ok(partitions) => Ok(partitions),
            Err(error) => Err(self.undo(client, &error).await),
        }
    }

    /// Deletes the incomplete topic with its queues, and returns the error to report.
    async fn undo(&self, client: &Client, error: &CommandError) -> CommandError {
        let (topic, cause) = (self.topic.clone(), error.to_string());
        match client.admin().delete_topic(&self.topic).await {
            Ok(()) => BackupError::Unrestored { topic, cause }.into(),
            Err(_) => BackupError::Left { topic, cause }.into(),
        }
    }

    /// Restores the queues, and only then the topic's retention, which would otherwise delete the records that they
    /// hold. After a failure, deletes all topics that the restore has created.
    async fn complete(
        &self,
        client: &Client,
        (saved, queues): (&Saved, &[&SavedQueue]),
        partitions: &[Renumbered],
        options: Options,
        interrupt: &mut Interrupt,
    ) -> Result<(), CommandError> {
        let mut dead_letters = BTreeMap::new();
        let completed = async {
            for queue in queues {
                let topic = queue.summary.dead_letter_topic.as_ref();
                if let Some(topic) = topic.filter(|topic| !dead_letters.contains_key(topic)) {
                    dead_letters
                        .insert(topic, self.restore_dead_letters(client, saved, topic, options, interrupt).await?);
                }
                let letters = topic.and_then(|topic| dead_letters.get(topic)?.as_ref());
                queue
                    .restore(client, &self.topic, partitions, letters.map(|(saved, new)| (&saved.queues[..], &new[..])))
                    .await?;
            }
            self.apply_configs(client, &saved.manifest).await
        };
        let Err(error) = completed.await else { return Ok(()) };
        for (topic, _) in dead_letters.iter().filter(|(_, restored)| restored.is_some()) {
            drop(client.admin().delete_topic(topic).await);
        }
        Err(self.undo(client, &error).await)
    }

    /// Replaces the permissive configs by those of the backup.
    async fn apply_configs(&self, client: &Client, manifest: &Manifest) -> Result<(), CommandError> {
        let changes = RESTORING.map(|(key, _)| match manifest.configs.get(key) {
            Some(value) => ConfigChange::Set { key: key.to_owned(), value: value.clone() },
            None => ConfigChange::Reset { key: key.to_owned() },
        });
        let mut changes = Vec::from(changes);
        if is_tiered_last(&manifest.configs) {
            changes.push(ConfigChange::Set { key: TopicConfigKey::Tiered.to_string(), value: "true".to_owned() });
        }
        client.admin().alter_topic_configs(&self.topic, changes).await?;
        Ok(())
    }

    /// Restores a dead-letter topic, unless it exists or the backup lacks it.
    async fn restore_dead_letters(
        &self,
        client: &Client,
        saved: &Saved,
        topic: &str,
        options: Options,
        interrupt: &mut Interrupt,
    ) -> Result<Option<(Saved, Vec<Renumbered>)>, CommandError> {
        let dir = queues::find_dead_letters(&saved.dir, topic);
        if client.admin().list_topics(false).await?.iter().any(|listed| listed.name.as_str() == topic) {
            note(format_args!("topic {topic} exists, so its dead letters stay as they are"));
            return Ok(None);
        }
        if !dir.exists() {
            note(format_args!("the backup lacks the dead letters of topic {topic}"));
            return Ok(None);
        }
        let (inner, saved) = (Self { topic: topic.to_owned(), ..self.clone() }, Saved::read(&dir)?);
        let partitions = inner.restore_topic(client, &saved, options, interrupt).await?;
        if let Err(error) = inner.apply_configs(client, &saved.manifest).await {
            return Err(inner.undo(client, &error).await);
        }
        for SavedQueue { summary, .. } in saved.queues.iter().filter(|it| !it.summary.queue.ends_with(DLQ_SUFFIX)) {
            note(format_args!("{summary} of topic {topic} is not restored"));
        }
        Ok(Some((saved, partitions)))
    }

    fn name_omitted_queues(&self, manifest: &Manifest, output: &mut Output) -> Result<(), CommandError> {
        let Some(queues) = &manifest.omitted_queues else {
            return output.heading("no queues are restored; the backup does not say whether the topic had any");
        };
        queues.iter().try_for_each(|queue| {
            let create = format!("tidelog queue create {} --topic {}", printable(&queue.queue), self.topic);
            output.heading(format_args!(
                "{queue} is not restored; to process all records again, run: {create} --start earliest"
            ))
        })
    }

    /// Builds a table that shows how far the offsets of each partition moved when its records were renumbered from 0.
    fn partitions_table(&self, partitions: &[Renumbered]) -> Table<4> {
        let mut table = Table::new(&["PARTITION", "RECORDS", "OLD START", "OFFSETS MOVED BY"]);
        for (number, partition) in partitions.iter().enumerate() {
            let moved = partition.old_start.unwrap_or_default();
            let last_moved = partition.old_end - partition.records;
            let object = json!({
                "type": "partition",
                "topic": self.topic,
                "partition": number,
                "records": partition.records,
                "old_log_start_offset": partition.old_start,
                "log_start_offset": 0,
                "offsets_moved_by": -i128::from(moved),
                "last_offset_moved_by": -i128::from(last_moved),
            });
            let first = if moved == 0 { "0".to_owned() } else { format!("-{moved}") };
            // Each gap, as aborted or compacted records leave it, moves the later offsets further.
            let moved = if last_moved == moved { first } else { format!("{first} to -{last_moved}") };
            let (number, records) = (number.to_string(), partition.records.to_string());
            table.row([number, records, or_dash(partition.old_start), moved], object);
        }
        table
    }

    /// Checks that the restore can be completed, before it creates anything.
    async fn check_free(
        &self,
        client: &Client,
        manifest: &Manifest,
        queues: &[&SavedQueue],
    ) -> Result<(), CommandError> {
        // Creating the topic reports that it exists, or any other error.
        if let Ok(topic) = client.admin().describe_topic(&self.topic).await {
            match unfinished_restore(&topic) {
                Some(warning) => note(warning),
                None if self.groups => note("to set only the offsets of groups in a restored topic, use --only-groups"),
                None => {}
            }
        }
        if self.queues {
            let existing = client.queues().await.map_err(QueueError::Call)?;
            if let Some(taken) = existing.iter().find(|it| queues.iter().any(|saved| saved.summary.queue == it.name)) {
                return Err(BackupError::QueueExists { queue: taken.name.clone() }.into());
            }
        }
        if self.groups { groups::check_stopped(client, &manifest.groups).await } else { Ok(()) }
    }

    /// Sets the offsets of some groups in a topic that is restored already.
    async fn restore_only_groups(&self, options: Options) -> Result<Outcome, CommandError> {
        let (dir, mut manifest) = Manifest::read(&self.dir)?;
        if let Some(group) = self.only_groups.iter().find(|group| !manifest.groups.contains_key(*group)) {
            return Err(BackupError::UnknownGroup { group: group.clone() }.into());
        }
        manifest.groups.retain(|group, _| self.only_groups.contains(group));
        let client = self.connection.connect().await?;
        let partitions = groups::renumber(&client, &self.topic, &dir, &manifest).await?;
        let mut output = Output::new(options.output);
        let failed = groups::commit(&client.admin(), &self.topic, &manifest.groups, &partitions, &mut output).await?;
        output.finish()?;
        self.outcome(failed)
    }

    fn outcome(&self, failed_groups: Vec<String>) -> Result<Outcome, CommandError> {
        if failed_groups.is_empty() {
            return Ok(Outcome::Done);
        }
        Err(BackupError::GroupsNotRestored { topic: self.topic.clone(), dir: self.dir.clone(), groups: failed_groups }
            .into())
    }

    /// Produces the backed-up records to the new topic.
    async fn fill(
        &self,
        client: &Client,
        saved: &Saved,
        totals: &mut Totals,
        options: Options,
    ) -> Result<Vec<Renumbered>, CommandError> {
        let Saved { dir, manifest, .. } = saved;
        let described = client.admin().describe_topic(&self.topic).await?;
        let builder = client.producer().compression(Compression::Lz4).partitioning(Partitioning::Manual);
        let builder = builder.batch_bytes_max(TOPIC_BATCH_BYTES_MAX);
        let producer = builder.build().await?;
        let progress = Progress::records(manifest.totals.records, options.quiet);
        let mut restoring = Restoring::new(described.name, producer, totals, &progress);
        let mut partitions = Vec::new();
        for (number, partition) in (0..).zip(&manifest.partitions) {
            let mut renumbered = saved.renumbering(number);
            for path in partition.files(dir, number) {
                restoring.file(path, number, partition.start..partition.end, &mut renumbered).await?;
            }
            partitions.push(renumbered);
        }
        restoring.finish().await?;
        progress.finish();
        if *totals != manifest.totals {
            return Err(BackupError::OtherRecords { dir: dir.to_owned() }.into());
        }
        Ok(partitions)
    }
}

pub(super) fn compacts(configs: &Configs) -> bool {
    configs.get(TopicConfigKey::CleanupPolicy.as_str()).is_some_and(|policy| policy.contains("compact"))
}

/// Turns tiering off if the topic would have it. A restore turns compaction on last, which a tiered topic refuses.
pub(super) fn keep_local(configs: &mut Configs, defaults: &[ClusterConfig]) {
    let key = TopicConfigKey::Tiered.as_str();
    let default = defaults.iter().find(|config| config.key == key).map(|config| &config.value);
    if configs.get(key).or(default).is_some_and(|value| value == "true") {
        configs.insert(key.to_owned(), "false".to_owned());
    }
}

/// Checks whether a topic becomes tiered only at the end of its restore, together with its compaction.
pub(super) fn is_tiered_last(configs: &Configs) -> bool {
    compacts(configs) && configs.get(TopicConfigKey::Tiered.as_str()).is_some_and(|value| value == "true")
}

/// Checks that the cluster can make such a topic tiered, before any record is copied.
pub(super) async fn check_tiering(admin: &Admin, topic: &str, configs: &Configs) -> Result<(), AdminError> {
    if is_tiered_last(configs) {
        admin.check_topic(NewTopic::new(topic).config(TopicConfigKey::Tiered.as_str(), "true")).await?;
    }
    Ok(())
}
