//! `tidelog restore --cluster`.
//!
//! Queues stay paused and topics keep every record until all records, offsets and bindings are in place. Each step
//! can be repeated, or is noted in the journal.

use std::collections::BTreeMap;
use std::mem;
use std::path::PathBuf;

use tidelog_admin::security::transfer;
use tidelog_client::{AccessMode, Admin, Client};
use tidelog_command::error::{BackupError, CommandError, Interrupted};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{Progress, note};
use tidelog_command::topic_configs::Configs;
use tidelog_command::views::amqp::listing;

use super::amqp::Definitions;
use super::delivery::{Target, omit_suspended_schedules, pause_suspended, set_owners};
use super::index::{ACCESS_FILE, Index};
use super::journal::{self, Journal};
use super::omissions::Kind;
use super::verified::Verified;
use super::{records, report, sight};
use crate::commands::backup::restore::{check_tiering, compacts, is_tiered_last, keep_local};

pub(crate) struct ClusterRestore {
    pub(crate) dir: PathBuf,
    pub(crate) dry_run: bool,
    pub(crate) connection: Connection,
}

impl ClusterRestore {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        let index = Index::read(&self.dir)?;
        let amqp = Definitions::read(&self.dir, &index)?;
        let mut backup = Verified::read(&self.dir, index, options)?;
        running::run_in_order(async move |mut interrupt: Interrupt| {
            let interrupted = Interrupted::before("anything was restored");
            let client = interrupt.cancels(interrupted.clone(), self.connection.connect()).await?;
            interrupt.cancels(interrupted, check(&client, &mut backup, &amqp)).await?;
            omit_suspended_schedules(&mut backup.topics, &mut backup.index);
            if self.dry_run {
                pause_suspended(&mut backup.topics, &mut backup.index);
                omit_surplus_replicas(&client.admin(), &mut backup).await?;
                return options.print(|output| report::planned(output, &backup));
            }
            let restore = Box::pin(self.restore(&client, &mut backup, &amqp, options));
            let restored = interrupt.cancels(Interrupted::before("the end"), restore).await;
            restored.map_err(|error| BackupError::PartlyRestored { cause: error.to_string() })?;
            // The restored rules may deny this.
            let journal = journal::name(backup.index.id);
            if let Err(error) = client.admin().delete_topic(&journal).await {
                note(format_args!("the restore is complete, but you must delete its topic {journal}: {error}"));
            }
            options.print(|output| report::restored(output, &backup))
        })
    }

    async fn restore(
        &self,
        client: &Client,
        backup: &mut Verified,
        amqp: &Definitions,
        options: Options,
    ) -> Result<(), CommandError> {
        let journal = Journal::open(client, backup.index.id).await?;
        let mut target = Target { client, journal, filled: BTreeMap::new(), options };
        if !backup.index.configs.is_empty() {
            client.admin().alter_cluster_configs(records::settings(backup.index.configs.clone())).await?;
        }
        fill(&mut target, backup, false).await?;
        let adopted = amqp.adopted();
        target.prepare_queues(&backup.topics, |queue| adopted.contains(queue)).await?;
        amqp.import(client, &self.connection, options).await?;
        tokio::select! {
            Err(error) = amqp.keep_alive(&self.connection) => return Err(error),
            completed = self.complete(&mut target, backup, amqp) => completed?,
        }
        // Users come last, so that they see no partial state, and no quota or rule hinders the restore.
        transfer::apply(&client.admin(), mem::take(&mut backup.access), &self.dir.join(ACCESS_FILE)).await?;
        Ok(set_owners(client, &mut backup.index, options).await?)
    }

    /// Takes the steps that follow the declaration of the AMQP queues.
    async fn complete(
        &self,
        target: &mut Target<'_>,
        backup: &mut Verified,
        amqp: &Definitions,
    ) -> Result<(), CommandError> {
        let admin = target.client.admin();
        // A queue may have expired during a long import.
        amqp.import(target.client, &self.connection, target.options).await?;
        let names = amqp.new_names(target.client).await?;
        backup.rename(&names);
        for (old, new) in &names {
            backup.index.omissions.add(Kind::QueueNames, format!("the native name {old}, which is now {new}"));
        }
        fill(target, backup, true).await?;

        let Verified { index, topics, .. } = backup;
        for topic in &*topics {
            target.commit_offsets(topic).await?;
        }
        pause_suspended(topics, index);
        let queues = target.prepare_queues(topics, |_| true).await?;
        target.start_queues(&queues).await?;

        let progress = Progress::step("topics configured", topics.len(), target.options.quiet);
        for topic in &*topics {
            let replicas = records::finish(&admin, topic).await?;
            let before = index.topics.get(&topic.saved.manifest.topic).and_then(|indexed| indexed.replicas);
            if let Some(before) = before.filter(|before| *before > replicas) {
                index.omissions.add(
                    Kind::Replicas,
                    format!("the {before} replicas of topic {}, which has {replicas}", topic.name),
                );
            }
            progress.advance(1);
        }
        Ok(())
    }
}

/// Names the topics that had more replicas than the cluster has brokers.
async fn omit_surplus_replicas(admin: &Admin, backup: &mut Verified) -> Result<(), CommandError> {
    let brokers = admin.describe_cluster().await?.brokers.len();
    let Index { topics, omissions, .. } = &mut backup.index;
    for (name, topic) in topics {
        if let Some(before) = topic.replicas.filter(|before| *before as usize > brokers) {
            omissions.add(Kind::Replicas, format!("the {before} replicas of topic {name}"));
        }
    }
    Ok(())
}

/// Restores the records of the topics of AMQP queues, or those of all others.
async fn fill(target: &mut Target<'_>, backup: &Verified, is_declared: bool) -> Result<(), CommandError> {
    let topics: Vec<_> = backup.topics.iter().filter(|topic| topic.is_declared == is_declared).collect();
    let total = topics.iter().map(|topic| topic.saved.manifest.totals.records).sum();
    let progress = Progress::records(total, target.options.quiet);
    for topic in topics {
        if target.filled.contains_key(&topic.name) {
            let problem = format!("a queue has taken the name of topic {}", topic.name);
            return Err(BackupError::Definitions { problem }.into());
        }
        let id = records::restore(target.client, &target.journal, topic, &progress).await?;
        target.filled.insert(topic.name.clone(), id);
    }
    Ok(())
}

/// Checks that the cluster can take the backup, and fits the backup to it. Changes nothing in the cluster.
async fn check(client: &Client, backup: &mut Verified, amqp: &Definitions) -> Result<(), CommandError> {
    let admin = client.admin();
    let caller = admin.describe_caller().await?;
    if caller.mode == AccessMode::Login && !caller.roles.iter().any(|role| role == "admin") {
        return Err(BackupError::NotAdmin.into());
    }
    sight::check(&admin, &caller).await?;
    let topics: Vec<_> = admin.list_topics(false).await?.iter().map(|topic| topic.name.to_string()).collect();
    let is_resumed = topics.contains(&journal::name(backup.index.id));
    if is_resumed {
        note("resuming an unfinished restore of this backup");
    } else {
        check_unused(client, &topics, backup).await?;
    }
    fit_topics(&admin, backup).await?;
    if !is_resumed {
        for topic in &backup.topics {
            admin.check_topic(records::new_topic(topic)).await?;
            check_tiering(&admin, &topic.name, &topic.saved.manifest.configs).await?;
        }
        amqp.check(client).await?;
    }
    if backup.index.requires_login && caller.mode != AccessMode::Login {
        note("the backup is from a cluster that required logins, but this one is open to every client");
        backup.index.omissions.add(Kind::Logins, "the need to log in; see: tidelog cluster require-login --help");
    }
    if let Some(user) = caller.user.filter(|user| backup.access.keep_enabled(user)) {
        backup.index.omissions.add(Kind::Logins, format!("that user {user} was disabled, because it runs the restore"));
    }
    Ok(())
}

/// Refuses a cluster whose records the restored configs and policies could delete, or the other way round.
async fn check_unused(client: &Client, topics: &[String], backup: &Verified) -> Result<(), CommandError> {
    if let Some(name) = topics.iter().find(|name| journal::is_journal(name)) {
        return Err(BackupError::Restoring { journal: name.clone() }.into());
    }
    let policies = listing(client).await?.policies();
    let policies = policies.iter().map(|policy| format!("AMQP policy {}", policy.name));
    let found: Vec<_> = topics.iter().map(|topic| format!("topic {topic}")).chain(policies).collect();
    if !found.is_empty() {
        return Err(BackupError::NotEmpty { found: report::some_of(&found) }.into());
    }
    let saved = backup.groups();
    let groups = client.admin().list_groups().await?.into_iter().filter(|group| group.member_count > 0);
    let active: Vec<_> = groups.map(|group| group.group_id).filter(|name| saved.contains(name)).collect();
    if active.is_empty() { Ok(()) } else { Err(BackupError::Consumers { groups: report::some_of(&active) }.into()) }
}

/// Lets topics inherit the defaults that are the same in this cluster, and limits their replicas to its brokers.
async fn fit_topics(admin: &Admin, backup: &mut Verified) -> Result<(), CommandError> {
    let defaults = if backup.index.configs.is_empty() {
        admin.describe_cluster_configs().await?
    } else {
        admin.validate_cluster_configs(records::settings(backup.index.configs.clone())).await?
    };
    for topic in &mut backup.topics {
        let configs = &mut topic.saved.manifest.configs;
        if compacts(configs) && !is_tiered_last(configs) {
            keep_local(configs, &defaults);
        }
    }
    let defaults: Configs = defaults.into_iter().map(|config| (config.key, config.value)).collect();
    let brokers = admin.describe_cluster().await?.brokers.len();
    for topic in &mut backup.topics {
        let own = &backup.index.topics[&topic.name].own_configs;
        topic.saved.manifest.configs.retain(|key, value| own.contains(key) || defaults.get(key) != Some(&*value));
        topic.replicas = topic.replicas.filter(|replicas| *replicas as usize <= brokers);
    }
    Ok(())
}
