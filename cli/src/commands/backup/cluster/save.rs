//! `tidelog backup --cluster`.

use std::fs::{self, File};
use std::mem;
use std::path::PathBuf;

use serde_json::json;
use tidelog_client::Client;
use tidelog_command::error::{BackupError, CommandError, Interrupted};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{ByteCount, Counted};
use tidelog_command::topic_configs::own_configs;

use super::index::{ACCESS_FILE, AMQP_FILE, Index, IndexedTopic, TOPICS_DIR, checksum_of, write_json};
use super::report;
use super::survey::{Survey, omit_if_deleted};
use crate::commands::backup::manifest;
use crate::commands::backup::save::{Copied, Source, TopicBackup, create_dir};

pub(crate) struct ClusterBackup {
    pub(crate) dir: PathBuf,
    pub(crate) file_size: u64,
    pub(crate) connection: Connection,
}

impl ClusterBackup {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        if self.dir.exists() {
            return Err(BackupError::Exists { dir: self.dir }.into());
        }
        running::run_in_order(move |interrupt| async move { self.back_up(options, interrupt).await })
    }

    async fn back_up(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let interrupted = Interrupted::before("any record was copied");
        let client = interrupt.cancels(interrupted.clone(), self.connection.connect()).await?;
        let survey = interrupt.cancels(interrupted, Survey::of(&client, options)).await?;
        create_dir(&self.dir)?;
        let mut copied = Copied::new(options);
        let interrupted = Interrupted::before("all topics were copied");
        let written = interrupt.cancels(interrupted, self.write(&client, survey, &mut copied, options)).await;
        copied.progress.finish();
        let index =
            written.map_err(|error| BackupError::Unfinished { dir: self.dir.clone(), cause: error.to_string() })?;
        let topic_count = index.topics.len() as u64;
        let topics = Counted(topic_count, "topic", "topics");
        let bytes = copied.bytes;
        options.print(|output| {
            output.line(
                format_args!("backed up the cluster with {topics} to {} ({})", self.dir.display(), ByteCount(bytes)),
                || json!({ "type": "cluster_backup", "topic_count": topic_count, "bytes": bytes }),
            )?;
            report::omissions(output, "not in the backup:", &index.omissions)
        })
    }

    async fn write(
        &self,
        client: &Client,
        survey: Survey,
        copied: &mut Copied,
        options: Options,
    ) -> Result<Index, CommandError> {
        let Survey { mut index, access, amqp, sources } = survey;
        index.access_checksum = write_json(&self.dir.join(ACCESS_FILE), &access)?;
        index.amqp_checksum = write_json(&self.dir.join(AMQP_FILE), &amqp)?;
        let topics_dir = self.dir.join(TOPICS_DIR);
        create_dir(&topics_dir)?;
        for (number, source) in (1..).zip(&sources) {
            let name = source.topic.name.to_string();
            let dir = topics_dir.join(&name);
            create_dir(&dir)?;
            match self.write_topic(client, source, dir.clone(), copied).await {
                Ok(topic) => {
                    let records = Counted(topic.records, "record", "records");
                    let text = format!("[{number}/{}] topic {name}: {records}", sources.len());
                    let object = json!({ "type": "topic", "topic": name, "records": topic.records });
                    copied.progress.aside(|| options.print_line(text, || object))?;
                    index.topics.insert(name, topic);
                }
                Err(error) => {
                    omit_if_deleted(&client.admin(), &source.topic, error, &mut index).await?;
                    fs::remove_dir_all(&dir).map_err(CommandError::at(&dir))?;
                }
            }
        }
        File::open(&topics_dir).and_then(|dir| dir.sync_all()).map_err(CommandError::at(&topics_dir))?;
        index.write(&self.dir)?;
        Ok(index)
    }

    async fn write_topic(
        &self,
        client: &Client,
        source: &Source,
        dir: PathBuf,
        copied: &mut Copied,
    ) -> Result<IndexedTopic, CommandError> {
        let topic = &source.topic;
        let connection = self.connection.clone();
        let backup = TopicBackup { topic: topic.name.to_string(), dir, file_size: self.file_size, connection };
        // The surveyed offsets do not apply to a successor with the same name.
        if client.admin().describe_topic(&backup.topic).await?.id != topic.id {
            return Err(BackupError::Replaced { topic: backup.topic }.into());
        }
        let written = backup.write(client, source, copied).await;
        let totals = mem::take(&mut copied.totals);
        let layout = mem::take(&mut copied.layout);
        written?;
        Ok(IndexedTopic {
            replicas: topic.replicas_wanted.is_none().then_some(topic.replication_factor),
            own_configs: own_configs(topic).into_keys().collect(),
            records: totals.records,
            checksum: checksum_of(&backup.dir.join(manifest::FILE))?,
            layout,
        })
    }
}
