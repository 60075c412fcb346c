//! `tidelog backup` and `tidelog restore`.
//!
//! - `save`, `restore`: one topic; `cluster`: all topics, and what belongs to none
//! - `manifest`, `partition_files`, `queues`: the files of a topic
//! - `restoring`, `groups`: produce the records, and commit the offsets of groups

mod cluster;
mod groups;
mod manifest;
mod partition_copy;
mod partition_files;
mod queues;
mod restore;
mod restoring;
mod save;

use std::path::PathBuf;

use clap::Args;
use tidelog_command::error::CommandError;
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_raft::metadata::parse_size;

use self::cluster::{ClusterBackup, ClusterRestore};
use self::restore::TopicRestore;
use self::save::TopicBackup;

#[derive(Clone, Debug, Args)]
pub(crate) struct Backup {
    /// Topic to back up.
    #[arg(required_unless_present = "cluster")]
    topic: Option<String>,
    /// Directory to create. It must not exist.
    #[arg(value_parser = values::path(), required_unless_present = "cluster")]
    dir: Option<PathBuf>,
    /// Back up the whole cluster to this new directory: all topics, groups, queues, schedules, users, rules, quotas,
    /// cluster configs and AMQP definitions.
    #[arg(long, value_name = "DIR", value_parser = values::path(), conflicts_with_all = ["topic", "dir"])]
    cluster: Option<PathBuf>,
    /// Maximum size of a backup file. A larger partition is split into several files. Kafka's tools open only files
    /// below 2 GiB.
    #[arg(long, value_name = "SIZE", default_value = "2147483647", value_parser = file_bytes)]
    file_size: u64,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Restore {
    /// Topic to create. It must not exist.
    #[arg(required_unless_present = "cluster")]
    topic: Option<String>,
    /// Directory of the backup.
    #[arg(value_parser = values::path(), required_unless_present = "cluster")]
    dir: Option<PathBuf>,
    /// Restore all that `tidelog backup --cluster` has written to this directory. The cluster must have no topics. If
    /// the restore is interrupted, the same command resumes it.
    #[arg(long, value_name = "DIR", value_parser = values::path())]
    #[arg(conflicts_with_all = ["topic", "dir", "groups", "queues", "only_groups"])]
    cluster: Option<PathBuf>,
    /// With --cluster: verify the backup and check the cluster, and only show what would differ after the restore.
    #[arg(long, requires = "cluster", conflicts_with_all = ["topic", "dir"])]
    dry_run: bool,
    /// Restore the committed offsets of consumer groups too, so that they resume at the same records. The groups must
    /// have no members.
    #[arg(long)]
    groups: bool,
    /// Restore the queues too, with their configs, schedules, unsettled records and dead letters. Their names must be
    /// free.
    #[arg(long)]
    queues: bool,
    /// Restore only the committed offsets of these groups, in a topic that was restored from this backup before.
    #[arg(long, value_name = "GROUP,...", value_delimiter = ',', conflicts_with_all = ["groups", "queues"])]
    only_groups: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Backup {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let Self { topic, dir, cluster, file_size, connection } = self;
        let dir = dir.or(cluster).expect("the parser requires one of them");
        match topic {
            Some(topic) => TopicBackup { topic, dir, file_size, connection }.run(options),
            None => ClusterBackup { dir, file_size, connection }.run(options),
        }
    }
}

impl Restore {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let Self { topic, dir, cluster, dry_run, groups, queues, only_groups, connection } = self;
        let dir = dir.or(cluster).expect("the parser requires one of them");
        match topic {
            Some(topic) => TopicRestore { topic, dir, groups, queues, only_groups, connection }.run(options),
            None => ClusterRestore { dir, dry_run, connection }.run(options),
        }
    }
}

fn file_bytes(text: &str) -> Result<u64, String> {
    parse_size(text).map_err(|error| error.to_string())
}
