//! One process of a route: its membership in the group, its producer and its transactional id.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use jiff::Timestamp;
use tidelog_client::{
    AdminError, AutoCommit, CallError, Client, Compression, Consumer, ErrorCode, Filter, GroupDescription, Position,
    SendError, TopicDescription, TopicListing, TransactionState,
};
use tidelog_command::error::{CommandError, RoundError, RouteError};
use tidelog_command::terminal::note;
use tidelog_command::topic_configs::settings;
use tidelog_command::views::groups::existing;
use tidelog_command::views::routes::RouteMark;
use tidelog_proto::batch::TOPIC_BATCH_BYTES_MAX;
use tidelog_records::selector::Selector;

use super::Route;
use super::loops::{self, checksum};
use super::mirror::Needs;
use super::offsets::Resumption;
use super::router::{Router, Sink};

/// The timeout of sessions and transactions: how long a killed process holds its partitions and the target's readers.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of transactions grows up to this, for a cluster that cannot commit even a small round in time.
const TRANSACTION_TIMEOUT_MAX: Duration = Duration::from_secs(80);

/// The waits, in milliseconds, before each look for a new member in its group.
const JOIN_WAITS_MS: [u64; 6] = [10, 30, 100, 300, 1000, 2000];

/// How often a running route compares its target with its offsets and its sources.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// The size of a batch, unless the target's limit is lower.
const BATCH_BYTES: u32 = 256 * 1024;

pub(super) struct Instance<'a> {
    route: &'a Route,
    pub(super) source: Client,
    /// The cluster of the target, if it is another one.
    pub(super) mirror: Option<Client>,
    /// Decodes and filters the records.
    pub(super) selector: Rc<Selector>,
    /// The transactional id.
    id: String,
    /// A checksum of the target, the filter and the decoding.
    signature: String,
    /// The client id in the group: `id`, a random number that tells the processes of an instance apart, and `signature`.
    client_id: String,
    /// Whether this process has been a member of the group.
    has_joined: Cell<bool>,
    /// LZ4, until a record is too large with it.
    compression: Cell<Compression>,
    /// What the committed offsets belong to.
    mark: RouteMark,
    /// What the sources of a mirror needed at the last check of its target.
    needs: RefCell<Needs>,
    /// The timeout of the next producer's transactions.
    transaction_timeout: Cell<Duration>,
}

/// Why an instance has left its group, or could not join it.
pub(super) struct Failure {
    pub(super) error: CommandError,
    pub(super) is_retriable: bool,
}

impl<'a> Instance<'a> {
    pub(super) fn new(
        route: &'a Route,
        source: Client,
        mirror: Option<Client>,
        target: &TopicDescription,
        needs: Needs,
        selector: Selector,
    ) -> Self {
        let id = match &route.instance {
            Some(instance) => format!("route-{}@{instance}", route.name),
            None => format!("{}{:016x}", unnamed_prefix(route), fastrand::u64(..)),
        };
        let (cluster, filter) = (mirror.as_ref().map(Client::cluster_id), route.filter.as_ref().map(Filter::as_str));
        let signature = loops::signature(cluster.as_deref(), &route.into, filter, &selector.signature());
        let mark = RouteMark {
            topic: route.into.clone(),
            topic_id: target.id.to_string(),
            filter: filter.map_or(0, checksum),
            filter_text: filter.map(str::to_owned),
            has_schemas: selector.decoder.is_some(),
        };
        Self {
            route,
            source,
            mirror,
            selector: Rc::new(selector),
            client_id: format!("{id}/{:08x}{signature}", fastrand::u32(..)),
            has_joined: Cell::new(false),
            id,
            signature,
            compression: Cell::new(Compression::Lz4),
            mark,
            needs: RefCell::new(needs),
            transaction_timeout: Cell::new(TIMEOUT),
        }
    }

    /// Checks the group before the route joins it, and prints whether it has offsets.
    pub(super) async fn check_group(
        &self,
        sources: &[TopicListing],
        target: &TopicDescription,
    ) -> Result<(), CommandError> {
        let Some(group) = existing(&self.source.admin(), &self.route.name).await? else { return Ok(()) };
        self.check_members(&group)?;
        let Self { route, source, mark, selector, .. } = self;
        Resumption { route, source, target_client: self.target_client(), target, mark, selector }.check(&group).await?;
        let committed: Vec<_> = group.partitions.iter().filter(|it| it.committed.is_some()).collect();
        let is_new = |topic: &&TopicListing| committed.iter().all(|it| it.topic_id != topic.id);
        let (name, new) = (&self.route.name, sources.iter().filter(is_new).map(|it| it.name.as_str()));
        let new: Vec<_> = new.collect();
        if new.len() < sources.len() {
            note(format_args!("the route resumes at the committed offsets of group {name}"));
        }
        if !committed.is_empty() && !new.is_empty() {
            note(format_args!(
                "group {name} has no offsets for {}, so the route copies from the start",
                new.join(", ")
            ));
        }
        Ok(())
    }

    /// Checks the members again once this one has joined, because another route may have started at the same time.
    pub(super) async fn check_joined(&self) -> Result<(), RouteError> {
        for wait_ms in JOIN_WAITS_MS {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            if let Ok(group) = self.source.admin().describe_group(&self.route.name).await
                && group.members.iter().any(|it| it.client_id == self.client_id)
            {
                self.has_joined.set(true);
                return self.check_members(&group);
            }
        }
        Ok(())
    }

    /// Refuses to share partitions with a member that does something else with their records.
    fn check_members(&self, group: &GroupDescription) -> Result<(), RouteError> {
        let Route { name, instance, .. } = self.route;
        let mut others = group.members.iter().filter(|it| instance.is_none() || it.instance_id != *instance);
        let is_same = others.all(|it| it.client_id.ends_with(&self.signature));
        if is_same { Ok(()) } else { Err(RouteError::NameInUse(name.clone())) }
    }

    /// Refuses `sources` to which the records of the target would return.
    pub(super) async fn check_loop(&self, sources: &[&str]) -> Result<(), RouteError> {
        loops::check(&self.source, self.mirror.as_ref(), sources, &self.mark).await
    }

    fn target_client(&self) -> &Client {
        self.mirror.as_ref().unwrap_or(&self.source)
    }

    /// Checks that the target is still the topic that the offsets belong to, and keeps that of a mirror like its sources.
    pub(super) async fn check_target(&self) -> Result<TopicDescription, Failure> {
        let admin = self.target_client().admin();
        let target = admin.describe_topic(&self.route.into).await.map_err(|error| {
            let unknown = Some(ErrorCode::UnknownTopicOrPartition);
            let is_deleted = matches!(&error, AdminError::Refused { error, .. } if error.code == unknown);
            Failure::new(error.is_retriable() && !is_deleted, error)
        })?;
        if target.id.to_string() != self.mark.topic_id {
            let RouteMark { topic, topic_id, .. } = self.mark.clone();
            return Err(Failure::new(
                false,
                RouteError::OtherTarget { name: self.route.name.clone(), topic, topic_id },
            ));
        }
        if self.mirror.is_some() {
            let needs = self
                .route
                .needs(&self.source.admin())
                .await
                .map_err(|error| Failure::new(error.is_retriable(), error))?;
            let before = self.needs.borrow().clone();
            // Every lasting refusal is an error of the route.
            let failure = |error| Failure::new(!matches!(error, CommandError::Route(_)), error);
            self.route.follow(&admin, &target, &before, &needs).await.map_err(failure)?;
            self.needs.replace(needs);
        }
        Ok(target)
    }

    /// Checks the target regularly, until the route must end. The rounds handle failures of the clusters.
    pub(super) async fn watch_target(&self) -> Failure {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            if let Err(failure @ Failure { error: CommandError::Route(_), .. }) = self.check_target().await {
                return failure;
            }
        }
    }

    /// Fails if another process has taken over the instance from this one. Joining again would fence that successor.
    async fn check_not_replaced(&self) -> Result<(), Failure> {
        let Some(instance) = self.route.instance.as_ref().filter(|_| self.has_joined.get()) else { return Ok(()) };
        let members = match self.source.admin().describe_group(&self.route.name).await {
            Ok(group) => group.members,
            Err(AdminError::Refused { error, .. }) if error.code == Some(ErrorCode::GroupIdNotFound) => Vec::new(),
            Err(error) => return Err(Failure::new(error.is_retriable(), error)),
        };
        if members.iter().any(|it| it.instance_id.as_ref() == Some(instance) && it.client_id != self.client_id) {
            return Err(Failure::new(false, RouteError::TakenOver(instance.clone())));
        }
        Ok(())
    }

    /// Starts a producer, which ends any earlier transaction of this id, and a consumer at the committed offsets.
    pub(super) async fn join(&self) -> Result<(Router, Sink), Failure> {
        let client = self.target_client();
        let target = self.check_target().await?;
        self.check_not_replaced().await?;
        let timeout = self.transaction_timeout.get();
        let producer = client.producer().compression(self.compression.get()).delivery_timeout(3 * timeout);
        // The target decides whether a record is too large.
        let producer = producer.batch_bytes(batch_bytes(&target)).batch_bytes_max(TOPIC_BATCH_BYTES_MAX);
        let sink = if self.mirror.is_some() {
            Sink::Mirror(producer.build().await.map_err(|error| Failure::new(false, error))?)
        } else {
            // After a failure, the next process deletes them, or they expire.
            drop(self.delete_abandoned_ids().await);
            let built = producer.transactional(&self.id).timeout(timeout).build().await;
            Sink::Local(Box::new(built.map_err(|error| {
                // The broker suggests a rule for this id, which would not cover the next process.
                let message = error.to_string().replace(&self.id, &format!("route-{}@*", self.route.name));
                Failure::new(error.is_retriable(), RouteError::Producer(message))
            })?))
        };
        let (topic, partition_count) = (self.route.into.clone(), target.partitions.len().try_into().unwrap_or(1));
        Ok((Router::new(self.consumer().await?, Rc::clone(&self.selector), topic, partition_count), sink))
    }

    async fn consumer(&self) -> Result<Consumer, Failure> {
        let Route { name, from, from_pattern, instance, skip_existing, .. } = self.route;
        let builder = self.source.consumer().group(name).client_id(&self.client_id).subscribe(from);
        let builder = builder.session_timeout(TIMEOUT).auto_commit(AutoCommit::Off, TIMEOUT);
        let builder = builder.offset_metadata(self.mark.to_string());
        let builder = builder.start(if *skip_existing { Position::End } else { Position::Start });
        let builder = from_pattern.iter().fold(builder, |builder, it| builder.subscribe_pattern(it.as_str()));
        let builder =
            self.selector.consumer_filter(None).iter().fold(builder, |builder, it| builder.filter(it.as_str()));
        let builder = instance.iter().fold(builder, tidelog_client::ConsumerBuilder::instance_id);
        builder.build().await.map_err(|error| Failure::new(error.is_retriable(), error))
    }

    /// Notes a successful round. After a quick one, the next producer gets the usual timeout again.
    pub(super) fn note_round(&self, took: Duration) {
        self.has_joined.set(true);
        if took < TIMEOUT / 4 {
            self.transaction_timeout.set(TIMEOUT);
        }
    }

    /// Decides whether the route continues after a round that has failed after `took`, and explains the error.
    pub(super) fn failure(&self, error: RoundError, router: &Router, took: Duration) -> Failure {
        let (is_retriable, timeout) = (error.is_retriable(), self.transaction_timeout.get());
        let is_fenced = error.code() == Some(ErrorCode::FencedInstanceId)
            || matches!(&error, RoundError::Transaction(error) if error.is_fenced());
        // The source may hold the record in a stronger compression.
        if error.code() == Some(ErrorCode::BatchTooLarge)
            && self.compression.replace(Compression::Gzip) != Compression::Gzip
        {
            return Failure::new(true, RouteError::NeedsGzip);
        }
        match (error, &self.route.instance) {
            (_, Some(instance)) if is_fenced => Failure::new(false, RouteError::TakenOver(instance.clone())),
            // The source has a new partition, which the next join adds to the target.
            (error @ RoundError::Send(SendError::Partition { .. }), _) => Failure::new(true, RouteError::Round(error)),
            (error @ RoundError::Transaction(_), _) if is_retriable && took >= timeout => {
                let next = TRANSACTION_TIMEOUT_MAX.min(2 * timeout);
                self.transaction_timeout.set(next);
                Failure::new(true, RouteError::SlowRound { error, took_s: took.as_secs(), next_s: next.as_secs() })
            }
            (RoundError::Consume(error), _) => {
                Failure::new(is_retriable, CommandError::consume(error, Some(&self.route.name)))
            }
            (error, _) if error.is_about_record() && !is_retriable => {
                let ranges = router.sent.iter().map(|((topic, partition), (first, last))| {
                    format!("{topic}/{partition} at offsets {first} to {last}")
                });
                Failure::new(false, RouteError::Refused { error, offsets: ranges.collect::<Vec<_>>().join(" or ") })
            }
            (error, _) => Failure::new(is_retriable, RouteError::Round(error)),
        }
    }

    /// Deletes the transactional ids of killed processes without a name. If such a process is alive after all, it is
    /// fenced, and joins again.
    async fn delete_abandoned_ids(&self) -> Result<(), AdminError> {
        let (admin, prefix) = (self.source.admin(), unnamed_prefix(self.route));
        let members = admin.describe_group(&self.route.name).await?.members;
        for it in admin.list_transactions().await?.iter().filter(|it| it.id.starts_with(&prefix)) {
            let is_idle =
                it.state != TransactionState::Open && it.updated_ms < (Timestamp::now() - TIMEOUT).as_millisecond();
            if is_idle && members.iter().all(|member| !member.client_id.starts_with(&it.id)) {
                admin.delete_transactional_id(&it.id).await?;
            }
        }
        Ok(())
    }

    /// Deletes the transactional id, unless a successor uses it. After a failure, it is abandoned.
    pub(super) async fn delete_own_id(&self) {
        if self.mirror.is_none() && self.route.instance.is_none() {
            drop(self.source.admin().delete_transactional_id(&self.id).await);
        }
    }
}

impl Failure {
    pub(super) fn new(is_retriable: bool, error: impl Into<CommandError>) -> Self {
        Self { error: error.into(), is_retriable }
    }
}

/// Ends an open transaction, and leaves the group without a commit. After a failure, the timeouts do both.
/// Fails if a new group has no start offset for a partition.
pub(super) async fn leave(router: Router, sink: Sink) -> Result<(), CallError> {
    match sink {
        Sink::Local(producer) => drop(producer.close().await),
        Sink::Mirror(producer) => drop(producer.close().await),
    }
    router.consumer.close_after_failure().await
}

fn unnamed_prefix(route: &Route) -> String {
    format!("route-{}@unnamed-", route.name)
}

/// Returns a batch size that the target accepts even if compression enlarges the batch.
fn batch_bytes(target: &TopicDescription) -> u32 {
    settings(target).map_or(BATCH_BYTES, |it| (it.batch_bytes_max / 2).clamp(128, BATCH_BYTES))
}
