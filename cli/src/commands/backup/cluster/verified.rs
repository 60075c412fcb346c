//! Reads and checks every file of a backup, before a restore changes anything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;
use tidelog_admin::security::transfer::Export;
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::options::Options;
use tidelog_command::terminal::Progress;
use tidelog_proto::batch::DecodeLimits;
use tidelog_proto::queue::DLQ_SUFFIX;

use super::index::{ACCESS_FILE, Index, IndexedTopic, TOPICS_DIR, read_verified};
use super::omissions::Kind;
use crate::commands::backup::manifest;
use crate::commands::backup::partition_files::Layout;
use crate::commands::backup::queues::SavedQueue;
use crate::commands::backup::restore::Saved;
use crate::commands::backup::restoring::{Renumbered, visit_batches};

pub(super) struct Verified {
    pub(super) index: Index,
    pub(super) access: Export,
    pub(super) topics: Vec<Topic>,
}

pub(super) struct Topic {
    /// The name in the restored cluster.
    pub(super) name: String,
    /// `None` for the default.
    pub(super) replicas: Option<u32>,
    /// Whether the declaration of an AMQP queue may create the topic.
    pub(super) is_declared: bool,
    pub(super) saved: Saved,
    /// The offsets that the restore gives the records.
    pub(super) partitions: Vec<Renumbered>,
}

impl Verified {
    pub(super) fn read(dir: &Path, index: Index, options: Options) -> Result<Self, CommandError> {
        let access = read_verified(&dir.join(ACCESS_FILE), index.access_checksum)?;
        let mut backup = Self { index, access, topics: Vec::new() };
        let total = backup.records().try_into().unwrap_or(usize::MAX);
        let progress = Progress::step("records verified", total, options.quiet);
        let declared = backup.index.amqp_queues.iter().filter(|queue| queue.owns_topic);
        let declared: BTreeSet<&str> = declared.map(|queue| queue.native.as_str()).collect();
        for (name, indexed) in &backup.index.topics {
            let dir = dir.join(TOPICS_DIR).join(name);
            read_verified::<Value>(&dir.join(manifest::FILE), indexed.checksum)?;
            let saved = Saved::read(&dir)?;
            let partitions = verify_records(&saved, indexed, &progress)?;
            let is_declared = declared.contains(name.strip_suffix(DLQ_SUFFIX).unwrap_or(name));
            backup.topics.push(Topic {
                name: name.clone(),
                replicas: indexed.replicas,
                is_declared,
                saved,
                partitions,
            });
        }
        backup.omit_orphans();
        Ok(backup)
    }

    pub(super) fn records(&self) -> u64 {
        self.index.topics.values().map(|topic| topic.records).fold(0, u64::saturating_add)
    }

    pub(super) fn groups(&self) -> BTreeSet<&String> {
        self.topics.iter().flat_map(|topic| topic.saved.manifest.groups.keys()).collect()
    }

    /// Gives new names to queues, to the topics of the same names, and to those of their dead letters.
    pub(super) fn rename(&mut self, names: &BTreeMap<String, String>) {
        let renamed = |old: &str| {
            let base = old.strip_suffix(DLQ_SUFFIX).unwrap_or(old);
            names.get(base).map_or_else(|| old.to_owned(), |new| old.replacen(base, new, 1))
        };
        for topic in &mut self.topics {
            topic.name = renamed(&topic.name);
            for queue in &mut topic.saved.queues {
                let summary = &mut queue.summary;
                if summary.queue.strip_suffix(DLQ_SUFFIX).is_some_and(|source| names.contains_key(source)) {
                    // Old and new dead letters name different queues.
                    queue.configs.insert("filter".to_owned(), "none".to_owned());
                }
                summary.queue = renamed(&summary.queue);
                summary.dead_letter_topic = summary.dead_letter_topic.as_deref().map(renamed);
            }
        }
        let owners = std::mem::take(&mut self.index.owners);
        self.index.owners = owners.into_iter().map(|(queue, owner)| (renamed(&queue), owner)).collect();
    }

    /// Leaves out each queue of dead letters whose source is deleted, because only that can create it.
    fn omit_orphans(&mut self) {
        let queues = self.topics.iter().flat_map(|topic| &topic.saved.queues).map(|queue| &queue.summary);
        let targets: BTreeMap<String, String> =
            queues.filter_map(|it| Some((it.queue.clone(), it.dead_letter_topic.clone()?))).collect();
        for topic in &mut self.topics {
            let orphans = topic.saved.queues.extract_if(.., |queue| {
                let source = queue.summary.queue.strip_suffix(DLQ_SUFFIX);
                source.is_some_and(|source| targets.get(source) != Some(&topic.name))
            });
            for SavedQueue { summary, .. } in orphans {
                let message = format!("{summary}, whose source was deleted; its records are in topic {}", topic.name);
                self.index.omissions.add(Kind::QueueState, message);
            }
        }
    }
}

fn verify_records(saved: &Saved, indexed: &IndexedTopic, progress: &Progress) -> Result<Vec<Renumbered>, CommandError> {
    let mut layout = Layout::default();
    let mut partitions = Vec::new();
    let mut is_ordered = true;
    for (number, partition) in (0..).zip(&saved.manifest.partitions) {
        let mut renumbered = saved.renumbering(number);
        visit_batches(&partition.files(&saved.dir, number), |batch| {
            layout.add(number, batch.bytes());
            let before = renumbered.records;
            for record in batch.records(DecodeLimits::DEFAULT)? {
                let offset = record?.offset.get();
                if (partition.start..partition.end).contains(&offset) {
                    is_ordered &= offset >= renumbered.old_end;
                    renumbered.add(offset);
                }
            }
            progress.advance(renumbered.records - before);
            Ok(())
        })?;
        partitions.push(renumbered);
    }
    let records: u64 = partitions.iter().map(|partition| partition.records).sum();
    if !is_ordered || layout != indexed.layout || records != indexed.records {
        return Err(BackupError::OtherRecords { dir: saved.dir.clone() }.into());
    }
    Ok(partitions)
}
