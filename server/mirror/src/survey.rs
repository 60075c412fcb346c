//! Follows the source's topics, partitions, configs and queues, while this broker leads the metadata group.

mod deletions;
mod error;
mod held;
mod queues;
mod share_groups;
mod standby;
mod unlisted;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::amqp_topology::may_have_bindings;
use tidelog_broker::cluster::describe;
use tidelog_broker::mirrors::SourceTopic;
use tidelog_client::QueueListing;
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Name, Operation, Resource};
use tidelog_raft::metadata::{MetadataState, MirrorChange, MirrorPhase, TopicConfigs};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::deletions::DECLARED_AGAIN;
use self::error::SurveyError;
pub(crate) use self::error::TopicError;
use self::queues::Queues;
use self::share_groups::ShareGroups;
use self::standby::Standby;
use crate::differences::{Difference, Differences, some_of};
use crate::progress::Round;
use crate::promotion::standby::ClusterConfigs;
use crate::run::{ROUND_INTERVAL, ROUND_INTERVAL_MIN, Run, TopicCopy, coordinator_topic, topics_of};
use crate::selection::Selection;
use crate::source::Source;
use crate::source::configs::{BROKER, ConfigsError};
use crate::source::error::SourceError;
use crate::source::layout::Layout;
use crate::source::native::{Kind, Native, NativeError, QueueScope};
use crate::source::records::Bound;
use crate::{divergence, report};

/// How often a round is *thorough*: it then also reads the configs of all topics, and the ends of promoted ones.
const THOROUGH_INTERVAL: Duration = Duration::from_secs(30);

/// The pause after a round is at least this many times as long as the source took to return its queues. That keeps the
/// mirror's load on the source low.
const PAUSE_PER_READING: u32 = 9;

/// The longest such pause, because revocations and new topics wait for the next round too.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The topics and queues of the source that a mirror selects.
pub(crate) struct Offer {
    pub(crate) layout: Layout,
    /// The selected topics that the mirror lacks.
    pub(crate) new_topics: Vec<TopicName>,
    /// The selected queues of a Tidelog source.
    queues: Vec<QueueListing>,
    /// For each topic that the source copies itself, the clusters that its records come from. It reveals loops.
    origins: BTreeMap<String, Vec<String>>,
}

struct Survey<'a> {
    run: &'a Run,
    source: Source,
    kind: Kind,
    queues: Queues,
    standby: Option<Standby>,
    problems: Vec<String>,
    /// The differences of the last thorough round. Other rounds do not look for them, and report these again.
    lasting: Differences,
}

/// Runs the survey whenever this broker leads the metadata group.
pub(crate) async fn run(run: Arc<Run>) {
    let mut leadership = run.node().metadata.leadership();
    while leadership.wait_for(|leadership| leadership.is_serving).await.is_ok() {
        let survey = Survey {
            run: &run,
            source: run.source(),
            kind: Kind::Unknown,
            queues: Queues::new(&run),
            standby: run.changes.definition.standby_id.map(|id| Standby::new(&run, id)),
            problems: Vec::new(),
            lasting: Differences::default(),
        };
        tokio::select! {
            () = survey.repeat() => {}
            () = report::keep(&run) => {}
            _ = leadership.wait_for(|leadership| !leadership.is_serving) => {}
        }
        *run.progress.survey.lock() = Round::default();
        *run.progress.left_behind.lock() = None;
        run.progress.busy_queues.lock().clear();
    }
}

impl Offer {
    /// Reads the offer for the mirror `name`. Also finds out the source's `kind`, if that is still unknown.
    pub(crate) async fn read(
        source: &mut Source,
        kind: &mut Kind,
        selection: &Selection,
        state: &MetadataState,
        name: &Name,
    ) -> Result<Self, NativeError> {
        let layout = source.layout(None).await?;
        let own: BTreeSet<_> = topics_of(state, name).map(|copy| copy.topic.name.clone()).collect();
        let mut selected: BTreeSet<_> = layout
            .names()
            .filter(|topic| own.contains(*topic) || selection.has_topic(topic.as_str()))
            .cloned()
            .collect();

        if matches!(kind, Kind::Unknown) {
            *kind = Kind::find(source, &Vec::from_iter(selected.clone())).await?;
        }
        let mut queues = if let Kind::Tidelog(native) = kind { native.queues().await? } else { Vec::new() };
        queues.retain(|queue| selection.has_queue(&queue.name));
        // A job that the source has given up is only in the dead-letter topic of its queue.
        let of_selected =
            queues.iter().filter(|it| TopicName::new(it.topic.as_str()).is_ok_and(|it| selected.contains(&it)));
        let dead_letters = of_selected.filter_map(|queue| queue.dead_letter_topic.as_deref());
        let dead_letters: Vec<_> =
            dead_letters.filter(|topic| !selection.excludes(topic)).flat_map(TopicName::new).collect();
        selected.extend(dead_letters);

        let new_topics: Vec<_> = selected.difference(&own).cloned().collect();
        let origins = if new_topics.is_empty() { BTreeMap::new() } else { kind.origins().await? };
        Ok(Self { layout, new_topics, queues, origins })
    }

    /// Returns a new topic as the source has it, unless it would form a loop or its name is taken.
    pub(crate) async fn topic(
        &self,
        source: &mut Source,
        state: &MetadataState,
        name: &TopicName,
        configs: Option<Result<TopicConfigs, ConfigsError>>,
    ) -> Result<SourceTopic, TopicError> {
        Ok(SourceTopic {
            name: name.clone(),
            origins: self.check_new(state, name)?,
            id: self.layout.topic_id(name)?,
            configs: configs.ok_or(TopicError::NoConfigs)??,
            starts: source.bounds(&self.layout.partitions(name)?, Bound::Start).await?,
        })
    }

    /// Checks that a topic can be created, and returns the clusters through which its records arrive.
    pub(crate) fn check_new(&self, state: &MetadataState, name: &TopicName) -> Result<Vec<String>, TopicError> {
        let origins = self.check_no_loop(state, name)?;
        if state.topic_by_name(name).is_some() {
            return Err(TopicError::NameTaken);
        }
        Ok(origins)
    }

    /// Checks that the records of a topic do not come from this cluster, and returns the clusters that they pass.
    pub(crate) fn check_no_loop(&self, state: &MetadataState, name: &TopicName) -> Result<Vec<String>, TopicError> {
        let mut origins = self.origins.get(name.as_str()).cloned().unwrap_or_default();
        origins.push(self.layout.cluster_id.clone());
        if origins.contains(&describe::cluster_id(state)) {
            return Err(TopicError::Loop);
        }
        Ok(origins)
    }
}

impl Survey<'_> {
    async fn repeat(mut self) {
        let progress = &self.run.progress;
        let mut refresh = progress.refresh.subscribe();
        let mut thorough_at = Instant::now();
        // The problems of the last round that ran to its end. They still hold after a round that fails early.
        let mut not_copied = Vec::new();
        loop {
            let began = Instant::now();
            let is_thorough = thorough_at <= began;
            if let Err(error) = self.round(is_thorough).await {
                not_copied.retain(|earlier| !self.problems.contains(earlier));
                self.problems.push(error.to_string());
                self.problems.extend(not_copied.iter().cloned());
                // Drop the gRPC client, so that the next round connects with the password that the file has then.
                self.kind = Kind::Unknown;
            } else {
                not_copied.clone_from(&self.problems);
            }

            if is_thorough && self.problems.is_empty() {
                thorough_at = began + THOROUGH_INTERVAL;
                progress.survey.lock().complete_at = Some(began);
            }
            progress.survey.lock().problems = std::mem::take(&mut self.problems);

            sleep(ROUND_INTERVAL_MIN).await;
            let pause = (self.queues.reading_time * PAUSE_PER_READING).clamp(ROUND_INTERVAL, PAUSE_MAX);
            if timeout(pause, refresh.changed()).await.is_ok() {
                thorough_at = began;
            }
        }
    }

    /// Copies new topics, then changes of topics, then queues. A problem of one of them does not end the round.
    async fn round(&mut self, is_thorough: bool) -> Result<(), SurveyError> {
        let Run { changes, selection, .. } = self.run;
        let state = changes.state();
        changes.authorize(Operation::Alter, Resource::Cluster).map_err(SurveyError::Suspended)?;
        if is_thorough {
            self.watch_promoted(&state).await;
        }
        if state.mirrors().get(&changes.name).is_none_or(|mirror| mirror.is_promoted || mirror.is_paused) {
            return Ok(());
        }

        if !changes.definition.groups.is_empty() && coordinator_topic(&state).is_none() {
            changes.create_coordinators().await?;
        }
        let mut differences = self.copy_for_standby().await?;

        let state = changes.state();
        let offer = Offer::read(&mut self.source, &mut self.kind, selection, &state, &changes.name).await?;
        let mut copies = self.run.topics_in(&state, MirrorPhase::Copying);
        copies.retain(|copy| copy.follows(&offer.layout));
        let mut names = offer.new_topics.clone();
        names.extend(copies.iter().filter(|_| is_thorough).map(|copy| copy.topic.name.clone()));
        let mut lasting =
            if is_thorough { self.general_differences(&offer.layout).await? } else { self.lasting.clone() };
        let mut configs = self.source.configs(&names, &mut lasting).await?;
        self.lasting = lasting;

        for name in &offer.new_topics {
            let created = async {
                let topic = offer.topic(&mut self.source, &state, name, configs.remove(name.as_str())).await?;
                changes.propose(changes.new_topic(topic)?).await.map_err(TopicError::Change)
            };
            if let Err(reason) = created.await {
                self.problems.push(format!("topic {name} is not copied: {reason}"));
            }
        }

        self.withhold_possibly_diverged(&copies, &offer.layout, &mut configs).await;
        for copy in copies {
            if let Err(reason) = self.follow(copy, &offer.layout, configs.remove(copy.topic.name.as_str())).await {
                self.problems.push(format!("changes of topic {} are not copied: {reason}", copy.topic.name));
            }
        }

        differences.merge(self.copy_queues(&offer).await?);
        if let Some(standby) = &mut self.standby {
            let held = &self.queues.held;
            standby.deletions.follow(self.run, &mut self.source, &offer.layout, held, &mut self.problems).await?;
            standby.compare_topics(self.run, &offer.layout, &mut differences);
        } else {
            report_unbound_queues(self.run, &mut differences);
        }

        differences.merge(self.lasting.clone());
        let mut round = self.run.progress.survey.lock();
        round.differences = differences.into_report();
        round.reported_at = Some(Instant::now());
        Ok(())
    }

    /// Copies what only a standby takes. This comes before the topics, so that each copied binding finds its queue.
    async fn copy_for_standby(&mut self) -> Result<Differences, SurveyError> {
        let Some(standby) = &mut self.standby else { return Ok(Differences::default()) };
        let authorized = self.run.changes.authorize(Operation::Alter, Resource::Security);
        authorized.map_err(SurveyError::StandbySuspended)?;

        // This checks that the source is still the same cluster.
        self.source.layout(Some(&[])).await?;
        if !matches!(self.kind, Kind::Tidelog(_)) {
            self.kind = Kind::Tidelog(Native::connect(&mut self.source).await?);
        }
        let Kind::Tidelog(native) = &self.kind else { return Ok(Differences::default()) };

        let differences = standby.copy(self.run, native, &mut self.problems).await;
        self.queues.has_deletions = standby.deletions.mark(self.run).await?;
        Ok(differences)
    }

    async fn copy_queues(&mut self, offer: &Offer) -> Result<Differences, SurveyError> {
        let Self { run, source, queues, standby, problems, .. } = self;
        let scope = QueueScope { users: &standby.as_ref().map_or_default(|standby| standby.users.clone()) };
        match &self.kind {
            Kind::Tidelog(native) => queues.copy(run, source, native, offer, scope, problems).await,
            Kind::Kafka if !run.changes.definition.groups.is_empty() => {
                let differences = Differences::default();
                Ok(ShareGroups { run, source, layout: &offer.layout, differences }.copy(problems).await?)
            }
            Kind::Kafka | Kind::Unknown => Ok(Differences::default()),
        }
    }

    /// Finds the differences that concern all clients: logins, the cluster's configs, and the creation of topics.
    async fn general_differences(&mut self, layout: &Layout) -> Result<Differences, SourceError> {
        let mut differences = Differences::default();
        if self.standby.is_some() {
            standby::check_all_is_shown(&mut self.source, layout, &mut differences).await?;
        } else if self.source.file().await?.login.is_some() {
            let message = "users, passwords, tokens, rules and quotas are not copied";
            let or_standby = if matches!(self.kind, Kind::Kafka) { "" } else { ", or give the mirror --standby" };
            let remedy = format!("create those of the applications here{or_standby}");
            differences.add_general(Difference::change("logins", message, remedy));
        }

        if let (Kind::Tidelog(native), None) = (&self.kind, &self.standby)
            && let Ok(configs) = native.cluster_configs().await
        {
            let differing = ClusterConfigs { configs }.differing(&self.run.changes.state());
            let keys: BTreeSet<_> =
                differing.iter().filter(|it| it.value.is_some()).map(|it| it.key.as_str()).collect();
            if !keys.is_empty() {
                let message = format!("these configs of the source's cluster are not copied: {}", some_of(&keys));
                let remedy = "set them here, or give the mirror --standby";
                differences.add_general(Difference::change("cluster-configs", message, remedy));
            }
        }

        let broker = layout.brokers.first_key_value().filter(|_| matches!(self.kind, Kind::Kafka));
        let Some((id, address)) = broker.filter(|_| !self.run.node().config.auto_create_topics) else {
            return Ok(differences);
        };
        // A broker that is down must not hold up the round.
        let configs = self.source.configs_of(address, BROKER, &id.to_string()).await.ok().flatten();
        let at_source = match configs.as_ref().and_then(|configs| configs.get("auto.create.topics.enable")) {
            Some(enabled) if enabled == "false" => return Ok(differences),
            Some(_) => "creates",
            None => "may create",
        };
        let message = format!("Kafka {at_source} topics when clients use them, and this cluster does not");
        let remedy = "create new topics beforehand, or set auto_create_topics";
        differences.add_general(Difference::change("topic-creation", message, remedy));
        Ok(differences)
    }

    /// Replaces the changed configs of topics by an error if the source may have diverged in them.
    async fn withhold_possibly_diverged(
        &mut self,
        copies: &[TopicCopy<'_>],
        layout: &Layout,
        configs: &mut BTreeMap<String, Result<TopicConfigs, ConfigsError>>,
    ) {
        let has_changed = |copy: &&TopicCopy<'_>| match configs.get(copy.topic.name.as_str()) {
            Some(Ok(new)) => *new != copy.mirrored.source_configs,
            Some(Err(_)) | None => false,
        };
        let changed: Vec<_> = copies.iter().filter(has_changed).map(|copy| &**copy.topic).collect();
        let possibly_diverged =
            divergence::possibly_diverged_topics(self.run, &mut self.source, layout, &changed).await;
        for topic in changed.into_iter().filter(|topic| possibly_diverged.contains(&topic.id)) {
            configs.insert(topic.name.to_string(), Err(ConfigsError::PossiblyDiverged));
        }
    }

    /// Adds the partitions that the source has added to a topic, and copies its configs if they have changed.
    async fn follow(
        &mut self,
        TopicCopy { topic, mirrored }: TopicCopy<'_>,
        layout: &Layout,
        configs: Option<Result<TopicConfigs, ConfigsError>>,
    ) -> Result<(), TopicError> {
        let changes = &self.run.changes;
        let added = layout.partition_count(&topic.name).saturating_sub(topic.partition_count());
        if added > 0 {
            changes.add_partitions(topic, added).await?;
        }
        if let Some(source_configs) = configs.transpose()?.filter(|configs| *configs != mirrored.source_configs) {
            changes.authorize(Operation::Write, Resource::Topic(topic.name.as_str()))?;
            changes.propose(MirrorChange::CopyConfigs { topic_id: topic.id, source_configs }).await?;
        }
        Ok(())
    }

    /// Looks for records that the source has after the end of a promoted partition. A source that is gone is no
    /// problem.
    async fn watch_promoted(&mut self, state: &MetadataState) {
        let copies = self.run.topics_in(state, MirrorPhase::Promoted);
        let names: Vec<_> = copies.iter().map(|copy| copy.topic.name.clone()).collect();
        if names.is_empty() {
            *self.run.progress.left_behind.lock() = None;
            return;
        }

        let Ok(layout) = self.source.layout(Some(&names)).await else { return };
        let mut found = Vec::new();
        for copy in copies {
            let name = &copy.topic.name;
            let Some(partitions) = layout.partitions(name).ok().filter(|_| copy.follows(&layout)) else { continue };
            let theirs = self.source.bounds(&partitions, Bound::End).await.unwrap_or_default();
            for (number, end) in theirs.into_iter().enumerate() {
                let copied = copy.mirrored.ends.get(number).map_or(0, |copied| copied.get());
                if end.get() > copied {
                    found.push(format!("{name}/{number} from offset {copied} to before {end}"));
                }
            }
        }

        let more = if found.len() > 10 { format!(", and {} more", found.split_off(10).len()) } else { String::new() };
        *self.run.progress.left_behind.lock() = (!found.is_empty())
            .then(|| format!("the source has records that the promoted topics lack: {}{more}", found.join(", ")));
    }
}

/// Reports the copied queues that AMQP's exchanges route to. Only a standby copies their bindings.
fn report_unbound_queues(run: &Run, differences: &mut Differences) {
    let state = run.changes.state();
    let copies = run.topics_in(&state, MirrorPhase::Copying);
    let names: BTreeMap<_, _> = copies.iter().map(|copy| (copy.topic.id, &copy.topic.name)).collect();
    let bound = state.mirrors().resting_queues().filter(|queue| may_have_bindings(queue));
    let topics: Vec<_> = bound.filter_map(|queue| names.get(&queue.topic_id)).collect();
    if !topics.is_empty() {
        let message = "AMQP's bindings are not copied, so publishers will wait until they are imported";
        let remedy = "give the mirror --standby, or save them at the source with: tidelog amqp export";
        differences.add(Difference::change("bindings", message, remedy), topics);
    }
}
