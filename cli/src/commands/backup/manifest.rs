//! `backup.json`: the description of a backup.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tidelog_command::error::{BackupError, CommandError};
use tidelog_command::session::state_file;
use tidelog_command::views::queues::TopicQueue;
use tidelog_records::Totals;
use tidelog_records::input::read_to_string;

pub(super) const FILE: &str = "backup.json";

/// The description of the backup of a cluster.
pub(super) const CLUSTER_FILE: &str = "cluster.json";

/// What `backup` and `restore` say if [`Manifest::omits_amqp`] is set.
pub(super) const AMQP_NOTE: &str = "the backup lacks AMQP exchanges, bindings and queue arguments; \
                                    `tidelog amqp export` and `tidelog amqp import --restored` copy those";

/// Versions of the backup format. Version 1 has one file per partition; version 2 allows several. A backup is written
/// as version 1 whenever possible, so that older releases can restore it.
const VERSION_ONE_FILE: u64 = 1;
const VERSION: u64 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) topic: String,
    /// The partitions of the backup, indexed by partition number.
    pub(crate) partitions: Vec<BackedUpPartition>,
    /// The configs that are set on the topic itself. From 0.4.0 on, also the defaults that decide what it removes.
    pub(crate) configs: BTreeMap<String, String>,
    pub(crate) totals: Totals,
    /// The committed offsets of consumer groups. Empty in backups written by older versions.
    pub(crate) groups: GroupOffsets,
    /// Whether the offsets may be missing: they could not be listed, or the backup predates them.
    pub(crate) omits_groups: bool,
    /// The checksum of `queues.json`; `None` if the backup has no queues.
    pub(crate) queues_checksum: Option<u32>,
    /// The queues of the topic that the backup does not hold. `None` if they could not be listed, and in backups
    /// written by older versions.
    pub(crate) omitted_queues: Option<Vec<TopicQueue>>,
    /// Whether the cluster had AMQP clients, whose declarations the backup of a topic lacks.
    pub(crate) omits_amqp: bool,
}

/// Committed offsets by group, then by partition.
pub(crate) type GroupOffsets = BTreeMap<String, BTreeMap<u32, u64>>;

/// The range of offsets in the files of a partition: from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackedUpPartition {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// If the partition is split into several files, the offset at which each additional file starts.
    pub(crate) next_files: Vec<u64>,
}

impl BackedUpPartition {
    /// Lists the files of a partition in offset order: `0.log`, then `0/OFFSET.log` for each further file. OFFSET has
    /// 20 digits, as in Kafka's segment names.
    pub(crate) fn files(&self, dir: &Path, partition: u32) -> Vec<PathBuf> {
        let next = self.next_files.iter().map(|offset| next_file(dir, partition, *offset));
        [first_file(dir, partition)].into_iter().chain(next).collect()
    }
}

pub(super) fn first_file(dir: &Path, partition: u32) -> PathBuf {
    dir.join(format!("{partition}.log"))
}

pub(super) fn next_file(dir: &Path, partition: u32, first_offset: u64) -> PathBuf {
    dir.join(partition.to_string()).join(format!("{first_offset:020}.log"))
}

impl Manifest {
    /// Writes `backup.json` into `dir`. This file marks the backup as complete, so the caller must sync all other files
    /// first.
    pub(super) fn write(&self, dir: &Path) -> Result<(), CommandError> {
        let partition = |partition: &BackedUpPartition| {
            let BackedUpPartition { start, end, next_files } = partition;
            json!({ "start": start, "end": end, "next_files": next_files })
        };
        let has_one_file = self.partitions.iter().all(|partition| partition.next_files.is_empty());
        let object = json!({
            "version": if has_one_file { VERSION_ONE_FILE } else { VERSION },
            "topic": self.topic,
            "partitions": self.partitions.iter().map(partition).collect::<Vec<_>>(),
            "configs": self.configs,
            "totals": self.totals,
            "groups": self.groups,
            "omits_groups": self.omits_groups,
            "queues_checksum": self.queues_checksum,
            "omitted_queues": self.omitted_queues,
            "omits_amqp": self.omits_amqp,
        });
        state_file::write_private(&dir.join(FILE), format!("{object:#}\n").as_bytes())
    }

    /// Reads a backup's `backup.json`, and returns it with the backup's directory. `path` may name that directory, the
    /// file itself, or a directory that contains a single backup.
    pub(crate) fn read(path: &Path) -> Result<(PathBuf, Self), CommandError> {
        let dir = locate(path)?;
        let file = dir.join(FILE);
        let damaged = |reason: String| CommandError::from(BackupError::Description { path: file.clone(), reason });
        let wrong = |field: String| damaged(format!("the field {field} is missing or has another type"));
        let text = read_to_string(&file)?;
        let object: Value = serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
        match object["version"].as_u64() {
            Some(VERSION_ONE_FILE | VERSION) => {}
            Some(version) => {
                let reason = format!("its version is {version}, this program reads up to {VERSION}; upgrade it");
                return Err(damaged(reason));
            }
            None => return Err(wrong("version".to_owned())),
        }
        Ok((dir, Self::parse(&object).map_err(wrong)?))
    }

    /// Parses the fields. The error names the first field that is missing or has the wrong type.
    fn parse(object: &Value) -> Result<Self, String> {
        let partition = |(number, partition): (usize, &Value)| {
            let name = |field: &str| format!("partitions[{number}].{field}");
            let offset = |field: &str| partition[field].as_u64().ok_or_else(|| name(field));
            let next_files = partition["next_files"].as_array().map_or_default(Vec::as_slice);
            let next_files = next_files.iter().map(Value::as_u64).collect::<Option<_>>();
            Ok(BackedUpPartition {
                start: offset("start")?,
                end: offset("end")?,
                next_files: next_files.ok_or_else(|| name("next_files"))?,
            })
        };
        let partitions = object["partitions"].as_array().ok_or("partitions")?;
        Ok(Self {
            topic: object["topic"].as_str().ok_or("topic")?.to_owned(),
            partitions: partitions.iter().enumerate().map(partition).collect::<Result<_, String>>()?,
            configs: members(object, "configs")?,
            totals: Totals::deserialize(&object["totals"]).map_err(|_| "totals")?,
            groups: if object["groups"].is_null() { GroupOffsets::new() } else { members(object, "groups")? },
            omits_groups: object["omits_groups"].as_bool().unwrap_or_else(|| object["groups"].is_null()),
            queues_checksum: Option::deserialize(&object["queues_checksum"]).map_err(|_| "queues_checksum")?,
            omitted_queues: Option::deserialize(&object["omitted_queues"]).map_err(|_| "omitted_queues")?,
            omits_amqp: object["omits_amqp"] == true,
        })
    }
}

/// Parses the JSON object in the field `name` into a map. The error names the first entry with the wrong type.
fn members<T: DeserializeOwned>(object: &Value, name: &str) -> Result<BTreeMap<String, T>, String> {
    let member = |(key, value): (&String, &Value)| {
        Ok((key.clone(), T::deserialize(value).map_err(|_| format!("{name}.{key}"))?))
    };
    object[name].as_object().ok_or(name)?.iter().map(member).collect()
}

/// Finds the directory of the backup at `path`.
fn locate(path: &Path) -> Result<PathBuf, CommandError> {
    let io_error = CommandError::at(path);
    let metadata = state_file::if_exists(fs::metadata(path)).map_err(&io_error)?;
    if !metadata.ok_or_else(|| BackupError::NoDirectory { path: path.to_owned() })?.is_dir() {
        let is_description = path.file_name().is_some_and(|name| name == FILE);
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let not_a_directory = || BackupError::NotADirectory { path: path.to_owned() }.into();
        return is_description.then(|| parent.to_owned()).ok_or_else(not_a_directory);
    }
    if path.join(FILE).exists() {
        return Ok(path.to_owned());
    }
    if path.join(CLUSTER_FILE).exists() {
        return Err(BackupError::OfCluster { dir: path.to_owned() }.into());
    }
    let mut within = Vec::new();
    for entry in fs::read_dir(path).map_err(&io_error)? {
        within.extend(Some(entry.map_err(&io_error)?.path()).filter(|entry| entry.join(FILE).exists()));
    }
    within.sort();
    match within.len() {
        1 => Ok(within.remove(0)),
        0 => Err(BackupError::NotWhole { dir: path.to_owned() }.into()),
        _ => Err(BackupError::Several { dir: path.to_owned(), within }.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        Manifest {
            topic: "orders".to_owned(),
            partitions: vec![
                BackedUpPartition { start: 3, end: 7, next_files: vec![5] },
                BackedUpPartition { start: 0, end: 0, next_files: Vec::new() },
            ],
            configs: BTreeMap::from([("retention_ms".to_owned(), "1000".to_owned())]),
            totals: Totals { records: 4, bytes: 40, checksum: 17 },
            groups: BTreeMap::from([("billing".to_owned(), BTreeMap::from([(0, 5)]))]),
            queues_checksum: Some(7),
            omitted_queues: Some(vec![TopicQueue { queue: "q".to_owned(), backlog: Some(2), dead_letter_topic: None }]),
            omits_amqp: true,
            omits_groups: false,
        }
    }

    #[test]
    fn backup_is_read_from_its_directory_its_parent_or_its_manifest() {
        let dir = tempfile::tempdir().unwrap();
        let backup = dir.path().join("orders");
        fs::create_dir(&backup).unwrap();
        manifest().write(&backup).unwrap();
        let file = backup.join(FILE);
        for path in [&backup, &file, &dir.path().to_owned()] {
            assert_eq!(Manifest::read(path).unwrap(), (backup.clone(), manifest()), "{}", path.display());
        }
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        assert_eq!(Manifest::read(&backup).unwrap().1, manifest(), "with a byte order mark and CRLF line ends");
    }

    #[test]
    fn version_1_backups_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let text = r#"{ "version": 1, "topic": "t", "partitions": [{ "start": 3, "end": 7 }], "configs": {},
            "totals": { "records": 4, "bytes": 40, "checksum": 17 } }"#;
        fs::write(dir.path().join(FILE), text).unwrap();
        let (_, manifest) = Manifest::read(dir.path()).unwrap();
        assert_eq!(manifest.partitions, [BackedUpPartition { start: 3, end: 7, next_files: Vec::new() }]);
        assert!(manifest.groups.is_empty() && manifest.omitted_queues.is_none());
    }

    #[test]
    fn each_wrong_path_has_its_own_message() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let message = |path: &Path| Manifest::read(path).unwrap_err().to_string();
        fs::create_dir(path("empty")).unwrap();
        fs::write(path("orders.zip"), "PK").unwrap();
        for (name, text) in [
            ("a", "{"),
            ("b", "{}"),
            ("c", r#"{"version":9}"#),
            ("d", r#"{"version":1,"topic":"t","partitions":[{"start":0}]}"#),
        ] {
            fs::create_dir_all(path("several").join(name)).unwrap();
            fs::write(path("several").join(name).join(FILE), text).unwrap();
        }
        for (name, part) in [
            ("nowhere", "there is no directory"),
            ("empty", "no backup.json in"),
            ("orders.zip", "unpack it"),
            ("several", "holds 4 backups"),
            ("several/a", "EOF"),
            ("several/b", "the field version is missing"),
            ("several/c", "its version is 9"),
            ("several/d", "the field partitions[0].end is missing or has another type"),
        ] {
            let message = message(&path(name));
            assert!(message.contains(part), "{name}: {message}");
        }
    }
}
