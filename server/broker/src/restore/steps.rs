//! `Admin.RestoreFromTier`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use prost::Message as _;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{TopicId, TopicName};
use tokio::time::{Instant, timeout};

use super::error::{cursor_text, invalid_cursor, refused};
use super::heartbeat::{self, Watch};
use super::offsets::{self, Place};
use super::report::{OLDER_STATE, QUEUE_STATE, TOPICS, UNSAVED};
use super::source::{self, Source, SourceTopic};
use super::topics::TopicRestore;
use super::{RestoreService, STEP_BYTES, STEP_TIME, amqp, save, settings};
use crate::access::Access;
use crate::access::permission::{AlterCluster, AlterSecurity};
use crate::replicas::Node;
use crate::replicas::append::unavailable;
use crate::reply_error::CallError;
use crate::security::change::{catch_up, confirmations};

/// The steps in their order. Users come last, so that applications can log in only when all else is there.
enum Step {
    /// Waits until the source is known to be gone, if its objects are taken over.
    Heartbeat(Option<Watch>),
    Configs,
    /// From the topic with this sort key on.
    Topics(String),
    Offsets(Place),
    Amqp,
    Access,
    /// Has all brokers save the restored state, so that this cluster can be restored in turn.
    Save,
}

/// The cursor by which one broker asks another to save the parts of the state that it leads.
const SAVE_OWN_PARTS: &str = "save-own-parts";

/// How long a broker may take for that.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request with what it selects.
struct Restore<'a> {
    node: &'a Node,
    service: &'a RestoreService,
    access: &'a Access,
    request: &'a v1::RestoreFromTierRequest,
    source: Arc<Source>,
    topics: BTreeMap<TopicId, SourceTopic>,
    new_name: Option<TopicName>,
}

/// Takes one step of a restore.
pub async fn restore(
    node: &Node,
    service: &RestoreService,
    access: &Access,
    request: v1::RestoreFromTierRequest,
) -> Result<v1::RestoreFromTierResponse, CallError> {
    access.permit::<AlterCluster>(())?;
    if request.topic.is_empty() {
        access.permit::<AlterSecurity>(())?;
    }
    // Another broker may have taken the previous step.
    catch_up(node).await?;
    if request.cursor == SAVE_OWN_PARTS.as_bytes() {
        let warnings = save::save_all(node, service).await.into_iter().collect();
        return Ok(v1::RestoreFromTierResponse { warnings, ..Default::default() });
    }
    let stepped = step(node, service, access, &request).boxed().await;
    Ok(stepped.unwrap_or_else(|error| v1::RestoreFromTierResponse { error: Some(error), ..Default::default() }))
}

async fn step(
    node: &Node,
    service: &RestoreService,
    access: &Access,
    request: &v1::RestoreFromTierRequest,
) -> Result<v1::RestoreFromTierResponse, v1::Error> {
    let step = Step::parse(cursor_text(&request.cursor)?).ok_or_else(invalid_cursor)?;
    let new_name = match request.new_name.as_str() {
        "" => None,
        _ if request.topic.is_empty() => return Err(refused("only a single topic can get another name")),
        name => Some(TopicName::new(name).map_err(refused)?),
    };
    source::check_store(node).await?;
    if !source::current(node).tier().stores.contains_key(&node.config.node_id) {
        return Err(unavailable("this broker has not reported its object store yet"));
    }
    if request.own && node.plane.cold.bucket.is_read_only() {
        return Err(refused("this cluster only reads the object store; restore without --own"));
    }
    let source = choose_source(node, service, request, new_name.as_ref()).await?;
    let topics = select(&source, &request.topic, new_name.as_ref())?;
    // Queues and schedules act with the permissions of their owners.
    if !request.topic.is_empty() && topics.values().any(|topic| !topic.queues.is_empty()) {
        access.permit::<AlterSecurity>(())?;
    }
    let mut response = v1::RestoreFromTierResponse {
        cluster_id: source.cluster_id.to_string(),
        saved_ms: source.saved_ms,
        topic_count: u32::try_from(topics.len()).unwrap_or(u32::MAX),
        ..Default::default()
    };
    let restore = Restore { node, service, access, request, source, topics, new_name };
    let last = (!matches!(step, Step::Save) && !request.validate_only).then_some(Step::Save);
    if let Some(next) = restore.take(step, &mut response).await?.or(last) {
        response.cursor = next.to_string().into();
    }
    if !request.validate_only {
        // The coordinators must know the topics before they get offsets, and every broker must know the users.
        confirmations(node).await;
    }
    Ok(response)
}

async fn choose_source(
    node: &Node,
    service: &RestoreService,
    request: &v1::RestoreFromTierRequest,
    new_name: Option<&TopicName>,
) -> Result<Arc<Source>, v1::Error> {
    if !request.cluster_id.is_empty() {
        let cluster_id = source::parse_cluster_id(&request.cluster_id)?;
        return Source::open(node, &service.sources, cluster_id, !request.cursor.is_empty()).await;
    }
    let own = Source::open(node, &service.sources, source::own_id(node)?, false).await?;
    if own.find(&request.topic, new_name)?.is_some() {
        return Ok(own);
    }
    let mut others = source::clusters(node).await?;
    others.remove(&own.cluster_id);
    match others.pop_first() {
        Some(only) if others.is_empty() => Source::open(node, &service.sources, only, false).await,
        Some(_) => Err(refused("the store has several clusters; choose one of \"tidelog tier list\" with --from")),
        None if request.topic.is_empty() => Err(refused("the object store has no other cluster; check tier_url")),
        None => Ok(own),
    }
}

/// Returns all existing topics, or the wanted one with the topics for the dead letters of its queues.
fn select(
    source: &Source,
    wanted: &str,
    new_name: Option<&TopicName>,
) -> Result<BTreeMap<TopicId, SourceTopic>, v1::Error> {
    let mut existing = source.topics();
    existing.retain(|_, topic| !topic.is_deleted);
    if wanted.is_empty() {
        return if source.is_own() { Err(refused("that is this cluster; name a deleted topic")) } else { Ok(existing) };
    }
    let Some(mut topic) = source.find(wanted, new_name)? else {
        if existing.values().any(|topic| topic.name.as_str() == wanted && topic.grace.is_some()) {
            let remedy = "to restore what its shortened retention has removed, give the copy a name with --as NAME";
            return Err(refused(format!("topic {wanted} exists; {remedy}")));
        }
        let kind = if source.is_own() { "deleted topic" } else { "topic" };
        let remedy = format!("to see what it has, run: tidelog tier list --from {}", source.cluster_id);
        return Err(refused(format!("the object store has no {kind} {wanted:.255}; {remedy}")));
    };
    if new_name.is_some() {
        topic.queues.clear();
    }
    let mut selected = BTreeMap::new();
    let mut pending = vec![topic];
    while let Some(topic) = pending.pop() {
        pending.extend(topic.queues.iter().filter_map(|queue| existing.remove(&queue.dead_letter_topic?)));
        selected.insert(topic.home.topic_id, topic);
    }
    Ok(selected)
}

impl Restore<'_> {
    /// Takes a step, and returns the next.
    async fn take(&self, step: Step, response: &mut v1::RestoreFromTierResponse) -> Result<Option<Step>, v1::Error> {
        let Self { node, service, access, request, .. } = *self;
        let source = &*self.source;
        let is_whole = request.topic.is_empty();
        let has_groups = !source.is_own() && self.new_name.is_none();
        match step {
            Step::Heartbeat(begun) if request.own && !request.validate_only && !source.is_own() => {
                let next = heartbeat::watch(node, source.cluster_id, begun).await?;
                Ok(Some(if next.is_some() { Step::Heartbeat(next) } else { Step::Configs }))
            }
            Step::Heartbeat(_) | Step::Configs => {
                OLDER_STATE.add(response, source.fault.clone());
                OLDER_STATE.add(response, source.borrowed_from().first().filter(|_| !source.is_own()).map(|original| {
                    format!(
                        "cluster {} is a copy, such as a drill, of cluster {original}, which may have newer records; to \
                         restore that one, use --from {original}",
                        source.cluster_id
                    )
                }));
                if is_whole {
                    TOPICS.add(response, unknown_folders(source));
                    settings::restore_configs(node, access, source, request.validate_only, response).await?;
                }
                Ok(Some(Step::Topics(String::new())))
            }
            Step::Topics(from) => {
                let next = self.restore_topics(&from, response).await?;
                Ok(next.map(Step::Topics).or(has_groups.then_some(Step::Offsets(Place::default()))))
            }
            Step::Offsets(from) if has_groups => {
                let next = offsets::page(node, access, source, &self.topics, &from, response).await?;
                Ok(next.map(Step::Offsets).or(is_whole.then_some(Step::Amqp)))
            }
            Step::Amqp if is_whole => {
                amqp::restore(node, service, source, request.validate_only, response).await?;
                Ok(Some(Step::Access))
            }
            Step::Access if is_whole => {
                settings::restore_access(node, access, source, request.validate_only, response).await?;
                Ok(None)
            }
            Step::Save => {
                UNSAVED.add(response, save_everywhere(node, service).await);
                Ok(None)
            }
            Step::Offsets(_) | Step::Amqp | Step::Access => Err(invalid_cursor()),
        }
    }

    /// Restores some topics, and returns the sort key of the next.
    async fn restore_topics(
        &self,
        from: &str,
        response: &mut v1::RestoreFromTierResponse,
    ) -> Result<Option<String>, v1::Error> {
        let began = Instant::now();
        for (key, topic) in self.sorted_topics().split_off(from) {
            if !response.topics.is_empty() && (began.elapsed() >= STEP_TIME || response.encoded_len() >= STEP_BYTES) {
                return Ok(Some(key));
            }
            let name = self.new_name.as_ref().unwrap_or(&topic.name);
            let restore = TopicRestore { node: self.node, request: self.request, source: &self.source, topic, name };
            let restored = restore.run(self.access, response).await?;
            response.topics.push(restored);
            for queue in topic.queues.iter().filter(|queue| queue.configs.policy().is_paused) {
                QUEUE_STATE.add(response, [format!("queue {} was paused in the saved cluster too", queue.name)]);
            }
        }
        Ok(None)
    }

    /// Sorts by name, with two exceptions. A copy that reads the objects of another topic comes first, so that the owner
    /// spares them. The topics for dead letters come next: without its own, a queue drops them.
    fn sorted_topics(&self) -> BTreeMap<String, &SourceTopic> {
        let copies = self.source.copies();
        let of_letters: BTreeSet<_> = self.source.state.queues().filter_map(|queue| queue.dead_letter_topic).collect();
        let rank = |id| {
            if copies.contains(id) {
                '-'
            } else if of_letters.contains(id) {
                '0'
            } else {
                '1'
            }
        };
        self.topics.iter().map(|(id, topic)| (format!("{}{}", rank(id), topic.name), topic)).collect()
    }
}

/// Has each running broker save what it leads. Returns a warning if one has not.
pub(super) async fn save_everywhere(node: &Node, service: &RestoreService) -> Option<String> {
    if node.plane.cold.bucket.is_read_only() {
        return Some("this cluster only reads the object store, so it uploads and saves nothing".to_owned());
    }
    let save_on = async |broker| {
        if broker == node.config.node_id {
            return Ok(save::save_all(node, service).await);
        }
        let request = v1::RestoreFromTierRequest { cursor: SAVE_OWN_PARTS.into(), ..Default::default() };
        let others = node.plane.other_brokers().map_err(str::to_owned)?;
        let response = others.restore_from_tier(node.peers(), broker, request).await?;
        Ok::<_, String>(response.error.map(|error| error.message).or(response.warnings.into_iter().next()))
    };
    let brokers: Vec<_> = source::current(node).brokers().map(|(id, _)| id).filter(|id| node.is_up(*id)).collect();
    let saves = join_all(brokers.into_iter().map(|broker| timeout(SAVE_TIMEOUT, save_on(broker)))).await;
    let failure = saves.into_iter().find_map(|saved| match saved {
        Ok(outcome) => outcome.unwrap_or_else(Some),
        Err(_) => Some("no answer in time".to_owned()),
    })?;
    Some(format!(
        "this cluster cannot be restored from the object store yet, and keeps trying to save itself: {failure}"
    ))
}

/// Returns a warning if the store has topics that were created after the metadata were saved.
fn unknown_folders(source: &Source) -> Option<String> {
    let state = &source.state;
    let mut unknown = source.folders.clone();
    unknown.retain(|id| state.topic(*id).is_none() && state.tier().topic(*id).is_none());
    // A topic that was deleted and restored has a new ID, and owns the folder of its former one.
    for home in state.tier().topics().flat_map(|(_, stored)| &stored.owned) {
        unknown.remove(&home.topic_id);
    }
    let example = format!("{}/{}", source.cluster_id, unknown.first()?);
    Some(format!("folders that the saved metadata do not name ({}) are not restored, such as {example}", unknown.len()))
}

impl Step {
    fn parse(cursor: &str) -> Option<Self> {
        let words: Vec<_> = cursor.splitn(4, ' ').collect();
        Some(match words[..] {
            [""] => Self::Heartbeat(None),
            ["heartbeat", watch] => Self::Heartbeat(Some(Watch::parse(watch)?)),
            ["configs"] => Self::Configs,
            ["topics", from] => Self::Topics(from.to_owned()),
            ["offsets", coordinator, skipped, group] => Self::Offsets(Place {
                coordinator: coordinator.parse().ok()?,
                skipped: skipped.parse().ok()?,
                group: group.to_owned(),
            }),
            ["amqp"] => Self::Amqp,
            ["access"] => Self::Access,
            ["save"] => Self::Save,
            _ => return None,
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Heartbeat(None) => Ok(()),
            Self::Heartbeat(Some(watch)) => write!(f, "heartbeat {watch}"),
            Self::Configs => f.write_str("configs"),
            Self::Topics(from) => write!(f, "topics {from}"),
            Self::Offsets(Place { coordinator, skipped, group }) => {
                write!(f, "offsets {coordinator} {skipped} {group}")
            }
            Self::Amqp => f.write_str("amqp"),
            Self::Access => f.write_str("access"),
            Self::Save => f.write_str("save"),
        }
    }
}
