//! The defaults in force for topics and groups, which one broker's config file cannot turn against the data.
//!
//! A config of the cluster overrides all files. Otherwise, for a config that decides what is deleted, the file that keeps
//! most applies on every broker. For any other config, each broker follows its own file.
//!
//! Leaving a key out never keeps less: the value that the broker has last reported stays in force, unless the built-in
//! default keeps more. So a start without the config file deletes nothing.

mod share;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_log::CleanupPolicy;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::ClockDoubt;
use tidelog_raft::metadata::{
    ClusterConfigs, ConfigChange, ConfigValue, MetadataState, OFFSETS_RETENTION, TopicConfigKey, TopicConfigs,
    TopicSettings,
};

pub(crate) use self::share::share;
use super::Node;
use crate::config::BrokerConfig;
use crate::finding::{AlertRule, Finding};

/// What the configs of brokers set.
type Reports = BTreeMap<BrokerId, ClusterConfigs>;

/// The defaults in force on this broker.
#[derive(Debug, PartialEq, Eq)]
pub struct Defaults {
    /// The defaults of topics, as they are shown. [`Defaults::settings`] applies them.
    pub topic: TopicConfigs,
    offsets_retention_minutes: u64,
    /// Whether one broker would only compact and another only delete. Topics without their own policy then do neither.
    has_no_policy: bool,
    /// Whether the configs of a majority of the brokers are known. Until then, nothing may be deleted by these defaults.
    pub(crate) is_confirmed: bool,
    /// The keys that this broker's config has left out, with the values that stay in force.
    remembered: Vec<ConfigChange>,
    of_brokers: Reports,
    /// The configs of the cluster that are in force.
    of_cluster: ClusterConfigs,
    /// The parts of the metadata that these defaults follow from.
    stored: Arc<ClusterConfigs>,
    replicated: Arc<Reports>,
}

impl Defaults {
    /// Combines the configs in `metadata` with this broker's.
    pub(crate) fn new(metadata: &MetadataState, config: &BrokerConfig) -> Self {
        let report = |id| Some((id, metadata.broker_configs().get(&id)?.clone()));
        let mut of_brokers: Reports = metadata.brokers().filter_map(|(id, _)| report(id)).collect();
        let own = reported_configs(config, metadata);
        let written = own_configs(config).as_changes();
        let remembered = own.as_changes().into_iter().filter(|change| !written.contains(change)).collect();
        let mut topic = own.topic.clone();
        of_brokers.insert(config.node_id, own);
        let of_cluster = without_exceeded_minimums(metadata.cluster_configs(), &of_brokers);
        for &key in TopicConfigKey::ALL {
            for other in of_brokers.values() {
                if keeps(key, &other.topic) > keeps(key, &topic) {
                    topic.copy_from(&other.topic, key);
                }
            }
            if of_cluster.topic.get(key).is_some() {
                topic.copy_from(&of_cluster.topic, key);
            }
        }
        let policy = TopicConfigKey::CleanupPolicy;
        let is_wanted = |word| of_brokers.values().any(|it| value(policy, &it.topic) == ConfigValue::Word(word));
        let longest = of_brokers.values().filter_map(|it| it.offsets_retention_minutes).max();
        Self {
            topic,
            offsets_retention_minutes: of_cluster.offsets_retention_minutes.or(longest).unwrap_or(u64::MAX),
            has_no_policy: of_cluster.topic.get(policy).is_none() && is_wanted("compact") && is_wanted("delete"),
            is_confirmed: 2 * of_brokers.len() > metadata.brokers().len(),
            remembered,
            of_brokers,
            of_cluster,
            stored: Arc::clone(metadata.cluster_configs()),
            replicated: Arc::clone(metadata.broker_configs()),
        }
    }

    /// Returns the defaults that `node` has once it has applied `metadata`.
    pub fn at(node: &Node, metadata: &MetadataState) -> Self {
        Self::new(metadata, &node.config)
    }

    /// Checks whether these defaults include all configs of `metadata`.
    pub(crate) fn follows(&self, metadata: &MetadataState) -> bool {
        self.stored == *metadata.cluster_configs() && self.replicated == *metadata.broker_configs()
    }

    /// Returns the settings of a topic with these `configs`.
    pub fn settings(&self, configs: &TopicConfigs) -> TopicSettings {
        let settings = configs.settings(&self.topic);
        if self.has_no_policy && configs.get(TopicConfigKey::CleanupPolicy).is_none() {
            let cleanup_policy = CleanupPolicy::Delete;
            return TopicSettings { cleanup_policy, retention_ms: None, retention_bytes: None, ..settings };
        }
        settings
    }

    /// Completes the `changes` that make a topic tiered. It stores its cleanup policy, so that no default can change it.
    pub(crate) fn pin_policy(&self, configs: &TopicConfigs, changes: &mut Vec<ConfigChange>) {
        let key = TopicConfigKey::CleanupPolicy;
        let is_unpinned = |altered: TopicConfigs| altered.is_tiered() && altered.get(key).is_none();
        if !configs.is_tiered() && configs.altered(changes).is_ok_and(is_unpinned) {
            changes.retain(|change| change.key != key.as_str());
            let value = configs.in_force(key, &self.topic).value;
            changes.push(ConfigChange { key: key.to_string(), value: Some(value.to_string()) });
        }
    }

    /// Returns how long the offsets of a group without members are kept; `None` while that is not confirmed.
    pub(crate) fn offsets_retention(&self) -> Option<Duration> {
        self.is_confirmed.then(|| Duration::from_secs(self.offsets_retention_minutes.saturating_mul(60)))
    }

    /// Returns the minimums that the cluster must set to keep as much data without the file of `broker`. Another broker
    /// with the same value does not count, because it may be leaving too.
    ///
    /// # Errors
    /// The file suspends the cleanup policy of other brokers. No config of the cluster can express that.
    pub fn kept_by(&self, broker: BrokerId) -> Result<Vec<ConfigChange>, v1::Error> {
        let Some(own) = self.of_brokers.get(&broker) else { return Ok(Vec::new()) };
        if self.has_no_policy {
            let message = "the configs of brokers differ in cleanup_policy, and a change of the brokers could put one \
                           in force; first choose one with: tidelog cluster config set cleanup_policy=POLICY";
            return Err(v1::Error::new(ErrorCode::InvalidConfig, message));
        }
        let mut changes = Vec::new();
        let minutes = Some(self.offsets_retention_minutes);
        if self.of_cluster.offsets_retention_minutes.is_none()
            && own.offsets_retention_minutes == minutes
            && self.of_brokers.values().filter_map(|other| other.offsets_retention_minutes).min() < minutes
        {
            changes
                .push(ClusterConfigs::minimum(OFFSETS_RETENTION, ConfigValue::Number(self.offsets_retention_minutes)));
        }
        for &key in TopicConfigKey::ALL.iter().filter(|key| self.of_cluster.topic.get(**key).is_none()) {
            let most = keeps(key, &self.topic);
            if keeps(key, &own.topic) == most && self.of_brokers.values().any(|other| keeps(key, &other.topic) < most) {
                changes.push(ClusterConfigs::minimum(key.as_str(), value(key, &own.topic)));
            }
        }
        Ok(changes)
    }

    /// Lists all defaults with the value of each broker, sorted by key.
    pub fn describe(&self) -> Vec<v1::ClusterConfig> {
        let brokers = |read: &dyn Fn(&ClusterConfigs) -> Option<String>| {
            let known = self.of_brokers.iter().filter_map(|(id, configs)| Some((id.get(), read(configs)?)));
            known.map(|(broker_id, value)| v1::BrokerConfigValue { broker_id, value }).collect()
        };
        let mut configs = vec![v1::ClusterConfig {
            key: OFFSETS_RETENTION.to_owned(),
            value: self.offsets_retention_minutes.to_string(),
            is_set: self.of_cluster.offsets_retention_minutes.is_some(),
            brokers: brokers(&|configs| Some(configs.offsets_retention_minutes?.to_string())),
        }];
        configs.extend(TopicConfigKey::ALL.iter().map(|&key| v1::ClusterConfig {
            key: key.to_string(),
            value: value(key, &self.topic).to_string(),
            is_set: self.of_cluster.topic.get(key).is_some(),
            brokers: brokers(&|configs| Some(value(key, &configs.topic).to_string())),
        }));
        configs.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        configs
    }

    /// Describes the values that stay in force although this broker's config has left them out, if there are any.
    pub fn remembered(&self, broker: BrokerId) -> Option<String> {
        let of_cluster = self.of_cluster.as_changes();
        let in_force = self.remembered.iter().filter(|change| of_cluster.iter().all(|set| set.key != change.key));
        let values: Vec<_> = in_force.filter_map(|it| Some(format!("{}={}", it.key, it.value.as_ref()?))).collect();
        (!values.is_empty()).then(|| {
            format!(
                "the config of broker {broker} no longer sets {}, which stays in force because the default would \
                 delete more: write the value that you want into its config, or run: tidelog cluster config set \
                 KEY=VALUE",
                values.join(", ")
            )
        })
    }

    /// Describes the configs in which brokers differ, if there are any.
    pub fn mismatch(&self) -> Option<String> {
        let mut differences = Vec::new();
        for config in self.describe().into_iter().filter(|config| !config.is_set) {
            let mut ids_by_value = BTreeMap::<String, Vec<String>>::new();
            for broker in config.brokers {
                ids_by_value.entry(broker.value).or_default().push(broker.broker_id.to_string());
            }
            if ids_by_value.len() > 1 {
                let values = ids_by_value.iter().map(|(value, ids)| format!("{value} on broker {}", ids.join(", ")));
                differences.push(format!("{} ({})", config.key, values.collect::<Vec<_>>().join("; ")));
            }
        }
        let remedy = "the cluster keeps what any broker would keep; make the files equal, or run: tidelog cluster \
                      config set KEY=VALUE";
        (!differences.is_empty())
            .then(|| format!("the configs of brokers differ in {}: {remedy}", differences.join(", ")))
    }
}

/// Returns the defaults that this broker's own config sets.
pub fn own_configs(config: &BrokerConfig) -> ClusterConfigs {
    let mut own = ClusterConfigs::default();
    own.topic = config.topic.clone();
    own.offsets_retention_minutes = Some(config.offsets_retention.as_secs() / 60);
    own
}

/// Returns this broker's own defaults, and those of its last report that it must not lose by leaving them out.
fn reported_configs(config: &BrokerConfig, metadata: &MetadataState) -> ClusterConfigs {
    let mut own = own_configs(config);
    let Some(last) = metadata.broker_configs().get(&config.node_id) else { return own };
    for &key in TopicConfigKey::ALL {
        // No policy keeps all that another one keeps: deleting by age removes the keys that compaction would keep.
        let would_lose = match key {
            TopicConfigKey::CleanupPolicy => value(key, &last.topic) != key.default_value(),
            _ => keeps(key, &last.topic) > keeps(key, &own.topic),
        };
        if would_lose && own.topic.get(key).is_none() {
            own.topic.copy_from(&last.topic, key);
        }
    }
    if !config.is_offsets_retention_written {
        own.offsets_retention_minutes = own.offsets_retention_minutes.max(last.offsets_retention_minutes);
    }
    own
}

/// Puts the defaults of `metadata` in force. Returns whether the settings of topics may have changed.
pub(super) fn update(node: &Node, metadata: &MetadataState) -> bool {
    let new = Arc::new(Defaults::at(node, metadata));
    let old = node.defaults();
    if new != old {
        node.defaults.send_replace(Arc::clone(&new));
    }
    new.topic != old.topic || new.has_no_policy != old.has_no_policy
}

/// Reports brokers that differ, and a broker that deletes nothing because it has not heard a majority.
pub fn findings(node: &Node) -> Vec<Finding> {
    let defaults = node.defaults();
    let mut findings = Vec::new();
    // Every broker sees the same mismatch, so only the controller reports it.
    if node.metadata.leadership().borrow().is_serving {
        findings.extend(defaults.mismatch().map(|message| Finding {
            rule: AlertRule::ConfigMismatch,
            group: None,
            message,
        }));
    }
    if !defaults.is_confirmed || node.clock().doubt() == Some(ClockDoubt::NoMajority) {
        let message = "nothing expires, because no majority of the brokers has confirmed the time and the configs: \
                       start the missing brokers, or remove lost ones with tidelog cluster remove";
        findings.push(Finding { rule: AlertRule::CleanUpPaused, group: None, message: message.to_owned() });
    }
    findings
}

/// Returns the configs of the cluster, except for minimums that keep less than the file of a broker.
fn without_exceeded_minimums(stored: &ClusterConfigs, of_brokers: &Reports) -> ClusterConfigs {
    let mut configs = stored.clone();
    for file in of_brokers.values() {
        for &key in TopicConfigKey::ALL {
            // Deleting by age does not keep all that compaction keeps, so a policy never yields.
            let yields = stored.is_minimum(key.as_str()) && key != TopicConfigKey::CleanupPolicy;
            if yields && keeps(key, &file.topic) > keeps(key, &stored.topic) {
                configs.topic.copy_from(&TopicConfigs::default(), key);
            }
        }
        if stored.is_minimum(OFFSETS_RETENTION) && file.offsets_retention_minutes > stored.offsets_retention_minutes {
            configs.offsets_retention_minutes = None;
        }
    }
    configs
}

fn value(key: TopicConfigKey, configs: &TopicConfigs) -> ConfigValue {
    configs.get(key).unwrap_or(key.default_value())
}

/// Ranks the value of `key` by how much data it keeps; `None` if the config makes no record due for deletion.
fn keeps(key: TopicConfigKey, configs: &TopicConfigs) -> Option<u64> {
    key.keeps(value(key, configs))
}
