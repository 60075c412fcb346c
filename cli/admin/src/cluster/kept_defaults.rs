//! Tells the operator what becomes of the defaults in the config file of a broker that leaves.

use tidelog_client::{Admin, BrokerId, ClusterConfig};
use tidelog_command::terminal::note;

/// The defaults that a broker's config has in force, and in which other brokers differ.
pub(super) struct DifferingDefaults {
    broker: BrokerId,
    keys: Vec<String>,
}

impl DifferingDefaults {
    /// Looks them up before the broker leaves.
    pub(super) async fn of(admin: &Admin, broker: BrokerId) -> Self {
        let differs = |config: &ClusterConfig| {
            !config.is_set
                && config.brokers.get(&broker) == Some(&config.value)
                && config.brokers.values().any(|other| *other != config.value)
        };
        let keys = configs(admin).await.into_iter().filter(differs).map(|config| config.key).collect();
        Self { broker, keys }
    }

    /// Names those that the controller has set for the cluster since.
    pub(super) async fn note_kept(self, admin: &Admin) {
        if self.keys.is_empty() {
            return;
        }
        for ClusterConfig { key, value, is_set, .. } in configs(admin).await {
            if is_set && self.keys.contains(&key) {
                note(format_args!(
                    "the config of broker {} has {key}={value}, which is now set for the cluster; to apply the value of \
                     the other brokers, which keeps less, run: tidelog cluster config reset {key}",
                    self.broker
                ));
            }
        }
    }
}

/// Only notes depend on this call, and the caller may lack its permission.
async fn configs(admin: &Admin) -> Vec<ClusterConfig> {
    admin.describe_cluster_configs().await.unwrap_or_default()
}
