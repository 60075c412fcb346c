//! A cluster in the object store, and the topics that can be restored from it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tidelog_proto::api::v1;
use tidelog_proto::ids::{TopicId, TopicName};
use tidelog_raft::blocking;
use tidelog_raft::metadata::{
    ClusterId, ConfigValue, Grace, Home, MetadataState, Origin, Queue, Topic, TopicConfigKey, TopicConfigs,
};

use super::error::{of_store, refused};
use super::owners;
use super::saved::{self, Part};
use crate::replicas::Node;
use crate::replicas::append::unavailable;

/// The saved metadata of another cluster, or the current ones of this cluster.
pub(super) struct Source {
    pub(super) cluster_id: ClusterId,
    pub(super) state: MetadataState,
    /// `None` for this cluster.
    pub(super) saved_ms: Option<i64>,
    /// What is wrong with newer metadata.
    pub(super) fault: Option<String>,
    /// The topics that have a folder. They may have become tiered after the metadata were saved.
    pub(super) folders: BTreeSet<TopicId>,
    /// The topics that were taken over, each with its owner.
    pub(super) owners: BTreeMap<TopicId, ClusterId>,
}

/// A topic of a [`Source`].
#[derive(Clone)]
pub(super) struct SourceTopic {
    pub(super) home: Home,
    pub(super) name: TopicName,
    pub(super) partition_count: u32,
    pub(super) replication_factor: u32,
    pub(super) configs: TopicConfigs,
    pub(super) queues: Vec<Arc<Queue>>,
    pub(super) is_tiered: bool,
    pub(super) is_deleted: bool,
    pub(super) purge_at_ms: Option<i64>,
    /// Present if the topic is one of this cluster, whose records from before a shortened retention can be restored.
    pub(super) grace: Option<Grace>,
}

/// The source that was read last, so that not every step downloads it.
#[derive(Default)]
pub(super) struct SourceCache(Mutex<Option<Arc<Source>>>);

impl SourceCache {
    /// Frees the memory of the source.
    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }
}

impl Source {
    /// Returns a cluster. A call that continues another may get the same metadata as that.
    pub(super) async fn open(
        node: &Node,
        cache: &SourceCache,
        cluster_id: ClusterId,
        is_continued: bool,
    ) -> Result<Arc<Self>, v1::Error> {
        if cluster_id == own_id(node)? {
            let state = current(node);
            return Ok(Arc::new(Self {
                cluster_id,
                state,
                saved_ms: None,
                fault: None,
                folders: BTreeSet::new(),
                owners: owners::list(node, cluster_id).await?,
            }));
        }
        let cached = cache.0.lock().clone();
        if let Some(source) = cached.filter(|source| is_continued && source.cluster_id == cluster_id) {
            return Ok(source);
        }
        let source = Arc::new(Self::download(node, cluster_id).await?);
        *cache.0.lock() = Some(Arc::clone(&source));
        Ok(source)
    }

    /// Reads what a cluster, which may be this one, has saved.
    pub(super) async fn download(node: &Node, cluster_id: ClusterId) -> Result<Self, v1::Error> {
        let bucket = &node.plane.cold.bucket;
        let Some(saved) = saved::read(bucket, cluster_id, Part::Metadata).await.map_err(of_store)? else {
            return Err(refused(format!("the object store has no metadata of cluster {cluster_id}")));
        };
        let content = saved.content;
        let decoded = blocking(move || MetadataState::decode(content)).await.map_err(unavailable)?;
        let state = decoded.map_err(|error| refused(format!("cluster {cluster_id} cannot be read: {error}")))?;
        let listing = bucket.list(&cluster_id.to_string()).await?;
        let folders = listing.folders.iter().filter_map(|name| name.parse().ok()).collect();
        let owners = owners::list(node, cluster_id).await?;
        Ok(Self { cluster_id, state, saved_ms: Some(saved.saved_ms), fault: saved.fault, folders, owners })
    }

    /// Returns the other clusters whose objects this one reads without owning them, as a drill does.
    pub(super) fn borrowed_from(&self) -> BTreeSet<ClusterId> {
        let owned = self.owned_homes();
        let topics = self.state.tier().topics();
        let borrowed = topics.flat_map(|(_, topic)| &topic.borrowed).filter(|home| !owned.contains(home));
        borrowed.map(|home| home.cluster_id).filter(|cluster_id| *cluster_id != self.cluster_id).collect()
    }

    /// Returns the topics that read objects which another topic of the same cluster owns.
    pub(super) fn copies(&self) -> BTreeSet<TopicId> {
        let tier = self.state.tier();
        let owned = self.owned_homes();
        let has_owner = |home: &Home| home.cluster_id == self.cluster_id || owned.contains(home);
        tier.topics().filter(|(_, topic)| topic.borrowed.iter().any(has_owner)).map(|(topic_id, _)| topic_id).collect()
    }

    fn owned_homes(&self) -> BTreeSet<&Home> {
        self.state.tier().topics().flat_map(|(_, topic)| &topic.owned).collect()
    }

    /// Returns the clusters that have taken topics of this one over.
    pub(super) fn taken_over_by(&self) -> BTreeSet<ClusterId> {
        self.owners.values().copied().collect()
    }

    pub(super) const fn is_own(&self) -> bool {
        self.saved_ms.is_none()
    }

    /// Returns the topics of clients, including the deleted ones whose objects still exist.
    pub(super) fn topics(&self) -> BTreeMap<TopicId, SourceTopic> {
        let existing = self.state.topics().filter(|topic| !topic.internal);
        let mut topics: BTreeMap<_, _> = existing.map(|topic| (topic.id, self.existing(topic))).collect();
        for queue in self.state.queues() {
            topics.entry(queue.topic_id).and_modify(|topic| topic.queues.push(Arc::clone(queue)));
        }
        for (topic_id, stored) in self.state.tier().topics() {
            let Some(remains) = stored.remains.as_ref().filter(|remains| !remains.is_purging) else { continue };
            let topic = SourceTopic {
                home: Home { cluster_id: self.cluster_id, topic_id },
                name: remains.name.clone(),
                partition_count: remains.partition_count,
                replication_factor: remains.replication_factor,
                configs: remains.configs.clone(),
                queues: Vec::new(),
                is_tiered: true,
                is_deleted: true,
                purge_at_ms: remains.purge_at_ms,
                grace: self.grace(topic_id),
            };
            topics.insert(topic_id, topic);
        }
        topics
    }

    fn existing(&self, topic: &Topic) -> SourceTopic {
        SourceTopic {
            home: Home { cluster_id: self.cluster_id, topic_id: topic.id },
            name: topic.name.clone(),
            partition_count: topic.partition_count(),
            replication_factor: topic.replicas_wanted.unwrap_or_else(|| topic.replicas_each()),
            configs: topic.configs.clone(),
            queues: Vec::new(),
            is_tiered: self.state.tier().topic(topic.id).is_some() || self.folders.contains(&topic.id),
            is_deleted: false,
            purge_at_ms: None,
            grace: self.grace(topic.id),
        }
    }

    fn grace(&self, topic_id: TopicId) -> Option<Grace> {
        self.state.tier().topic(topic_id).filter(|_| self.is_own())?.grace()
    }

    /// Checks whether a topic still exists in this cluster, so that a restore can only borrow its objects.
    pub(super) fn lends(&self, topic: &SourceTopic) -> bool {
        self.is_own() && self.state.topic(topic.home.topic_id).is_some()
    }

    /// Returns the topic to restore, by its name or its ID. An existing topic of another cluster goes before deleted
    /// ones. One of this cluster comes after them, and needs a grace period and a new name.
    pub(super) fn find(&self, wanted: &str, new_name: Option<&TopicName>) -> Result<Option<SourceTopic>, v1::Error> {
        if let Some(undeleted) = self.undeleted(wanted, new_name) {
            return Ok(Some(undeleted));
        }
        let id = wanted.parse::<TopicId>().ok();
        let mut found: Vec<_> = self.topics().into_values().collect();
        found.retain(|topic| topic.name.as_str() == wanted || Some(topic.home.topic_id) == id);
        if self.is_own() {
            let is_copied = new_name.is_some() && found.iter().all(|topic| !topic.is_deleted);
            found.retain(|topic| topic.is_deleted || is_copied && topic.grace.is_some());
        } else if found.iter().any(|topic| !topic.is_deleted) {
            found.retain(|topic| !topic.is_deleted);
        }
        if found.len() > 1 {
            let remedy = format!("name one by its ID from: tidelog tier list --from {}", self.cluster_id);
            return Err(refused(format!("{} deleted topics had the name {wanted}; {remedy}", found.len())));
        }
        Ok(found.pop())
    }

    /// Returns a deleted topic of this cluster that an earlier request has restored. Its remains are gone.
    fn undeleted(&self, wanted: &str, new_name: Option<&TopicName>) -> Option<SourceTopic> {
        let id = wanted.parse::<TopicId>().ok();
        let mut remains = self.state.tier().topics().filter_map(|(id, stored)| Some((id, stored.remains.as_ref()?)));
        if !self.is_own() || remains.any(|(topic_id, remains)| remains.name.as_str() == wanted || Some(topic_id) == id)
        {
            return None;
        }
        self.state.topics().find_map(|topic| {
            let home = origin(&self.state, topic.id)?.home;
            let is_meant = match new_name {
                Some(name) => topic.name == *name,
                None => topic.name.as_str() == wanted || Some(home.topic_id) == id,
            };
            (is_meant && home.cluster_id == self.cluster_id).then(|| SourceTopic {
                home,
                grace: self.grace(home.topic_id),
                ..self.existing(topic)
            })
        })
    }

    /// Returns the value that a config of a topic had, be it by default.
    pub(super) fn former(&self, topic: &SourceTopic, key: TopicConfigKey) -> ConfigValue {
        let of_cluster = &self.state.cluster_configs().topic;
        let of_broker = self.state.broker_configs().values().next().filter(|_| of_cluster.get(key).is_none());
        topic.configs.in_force(key, of_broker.map_or(of_cluster, |configs| &configs.topic)).value
    }

    /// Returns the topic in `state` that was restored from a topic of this source under the same name.
    pub(super) fn restored<'a>(&self, state: &'a MetadataState, topic_id: TopicId) -> Option<&'a Arc<Topic>> {
        let home = Home { cluster_id: self.cluster_id, topic_id };
        state.topic_by_name(&self.state.topic(topic_id)?.name).filter(|topic| stems_from(state, topic.id, home))
    }
}

/// Checks whether a topic was restored from `home`. One that had no objects is known by the first half of its ID.
pub(super) fn stems_from(state: &MetadataState, topic_id: TopicId, home: Home) -> bool {
    match origin(state, topic_id) {
        Some(origin) => origin.home == home,
        None => topic_id.get()[..8] == home.topic_id.get()[..8],
    }
}

pub(super) fn origin(state: &MetadataState, topic_id: TopicId) -> Option<&Origin> {
    state.tier().topic(topic_id)?.origin.as_ref()
}

/// Lists the clusters that have a folder in the store.
pub(super) async fn clusters(node: &Node) -> Result<BTreeSet<ClusterId>, v1::Error> {
    let listing = node.plane.cold.bucket.list("").await?;
    Ok(listing.folders.iter().filter_map(|name| parse_cluster_id(name).ok()).collect())
}

pub(super) fn parse_cluster_id(text: &str) -> Result<ClusterId, v1::Error> {
    let id = text.parse::<TopicId>().map(|id| ClusterId::new(id.get()));
    id.map_err(|_| refused("that is not a cluster ID; to see the clusters in the store, run: tidelog tier list"))
}

/// Checks that this broker has the store of its cluster.
pub(super) async fn check_store(node: &Node) -> Result<(), v1::Error> {
    if node.config.tier_url.is_none() {
        return Err(refused(format!("broker {} has no object store; set its tier_url", node.config.node_id)));
    }
    node.plane.cold.bucket.check_quickly().await?;
    Ok(())
}

/// Returns the metadata of this cluster.
pub(super) fn current(node: &Node) -> MetadataState {
    node.metadata.state().borrow().clone()
}

pub(super) fn own_id(node: &Node) -> Result<ClusterId, v1::Error> {
    current(node).cluster_id().ok_or_else(|| unavailable("the cluster is not created yet"))
}
