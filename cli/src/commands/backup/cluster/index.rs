//! `cluster.json`: the description of the backup of a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidelog_client::TopicName;
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::session::state_file;
use tidelog_command::topic_configs::Configs;
use tidelog_records::input::read_to_string;

use super::omissions::Omissions;
use crate::commands::backup::manifest::{self, CLUSTER_FILE};
use crate::commands::backup::partition_files::Layout;

pub(super) const ACCESS_FILE: &str = "access.json";
pub(super) const AMQP_FILE: &str = "amqp.json";
pub(super) const TOPICS_DIR: &str = "topics";

const VERSION: u64 = 1;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Index {
    /// Random. A restore resumes only with the backup that it began with.
    pub(super) id: u32,
    pub(super) cluster_id: String,
    pub(super) started_ms: i64,
    pub(super) requires_login: bool,
    /// The configs that are set for the cluster.
    pub(super) configs: Configs,
    pub(super) topics: BTreeMap<String, IndexedTopic>,
    /// By the name of the queue.
    pub(super) owners: BTreeMap<String, Owner>,
    /// The schedules whose owners had lost the permission to write, by the name of the queue. Since 0.5.0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) suspended_schedules: BTreeMap<String, Vec<String>>,
    /// In the order of `amqp.json`.
    pub(super) amqp_queues: Vec<AmqpQueue>,
    pub(super) access_checksum: u32,
    pub(super) amqp_checksum: u32,
    /// What the backup lacks.
    #[serde(flatten)]
    pub(super) omissions: Omissions,
}

#[derive(Serialize, Deserialize)]
pub(super) struct IndexedTopic {
    /// `None` if the topic had the default, and waited for more brokers.
    pub(super) replicas: Option<u32>,
    /// The keys of the configs that were set on the topic itself. The others in its `backup.json` were defaults.
    pub(super) own_configs: BTreeSet<String>,
    pub(super) records: u64,
    /// The checksum of its `backup.json`.
    pub(super) checksum: u32,
    pub(super) layout: Layout,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) user: String,
    /// Whether the queue withheld its dead letters, because the user lacked a permission.
    pub(super) is_suspended: bool,
}

/// What RabbitMQ's definitions do not say about a queue.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct AmqpQueue {
    pub(super) virtual_host: String,
    pub(super) name: String,
    pub(super) native: String,
    /// Whether a declaration has created its topic, so that the rules of the virtual host apply.
    pub(super) owns_topic: bool,
    pub(super) takes_policies: bool,
    /// Whether an argument or a policy ends the queue when it is unused.
    pub(super) expires: bool,
}

impl Index {
    /// Marks the backup as complete, so the caller must sync all other files first.
    pub(super) fn write(&self, dir: &Path) -> Result<(), CommandError> {
        let mut cluster = json!(self);
        let checksum = checksum(&mut cluster);
        let object = json!({ "version": VERSION, "checksum": checksum, "cluster": cluster });
        write_json(&dir.join(CLUSTER_FILE), &object).map(drop)
    }

    pub(super) fn read(dir: &Path) -> Result<Self, CommandError> {
        let path = dir.join(CLUSTER_FILE);
        if dir.is_file() || !path.try_exists().map_err(CommandError::at(dir))? {
            return Err(missing(dir.to_owned()).into());
        }
        let mut object = read_json(&path)?;
        let Some(version) = object["version"].as_u64() else {
            return Err(damaged(&path, "the field version is missing or has another type"));
        };
        if version != VERSION {
            return Err(damaged(&path, format!("its version is {version}, this program reads {VERSION}; upgrade it")));
        }
        let expected = u32::deserialize(&object["checksum"]).map_err(|error| damaged(&path, error))?;
        let index: Self = verify(&path, object["cluster"].take(), expected)?;
        // The names become paths.
        for name in index.topics.keys() {
            TopicName::new(name.as_str()).map_err(|error| damaged(&path, error))?;
        }
        Ok(index)
    }
}

/// Writes a file that only its owner can read, and returns its checksum.
pub(super) fn write_json(path: &Path, value: &Value) -> Result<u32, CommandError> {
    state_file::write_private(path, format!("{value:#}\n").as_bytes())?;
    checksum_of(path)
}

/// Returns the checksum of a JSON file as a restore reads it. So a backup fails if a file is too large for that.
pub(super) fn checksum_of(path: &Path) -> Result<u32, CommandError> {
    Ok(checksum(&mut read_json(path)?))
}

pub(super) fn read_verified<T: DeserializeOwned>(path: &Path, expected: u32) -> Result<T, CommandError> {
    verify(path, read_json(path)?, expected)
}

fn verify<T: DeserializeOwned>(path: &Path, mut value: Value, expected: u32) -> Result<T, CommandError> {
    if checksum(&mut value) != expected {
        return Err(damaged(path, "checksum mismatch; copy the backup again from its source"));
    }
    serde_json::from_value(value).map_err(|error| damaged(path, error))
}

fn read_json(path: &Path) -> Result<Value, CommandError> {
    serde_json::from_str(&read_to_string(path)?).map_err(|error| damaged(path, error))
}

/// Returns a checksum that does not depend on how the file is encoded, indented or ordered.
fn checksum(value: &mut Value) -> u32 {
    value.sort_all_objects();
    crc32fast::hash(value.to_string().as_bytes())
}

fn damaged(path: &Path, reason: impl std::fmt::Display) -> CommandError {
    BackupError::Description { path: path.to_owned(), reason: reason.to_string() }.into()
}

fn missing(dir: PathBuf) -> BackupError {
    if !dir.is_dir() {
        BackupError::NoDirectory { path: dir }
    } else if dir.join(manifest::FILE).exists() {
        BackupError::OfTopic { dir }
    } else {
        BackupError::NoCluster { dir }
    }
}
