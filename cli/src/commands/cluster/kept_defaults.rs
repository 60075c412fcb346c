//! Keeps the defaults that are in force only by the config file of a broker that leaves.

use tidelog_client::{Admin, BrokerId, ClusterConfig, ConfigChange};

use crate::terminal::note;

/// The limits of which the highest value of any broker applies.
const LIMITS: [&str; 6] = [
    "delete_retention_ms",
    "min_compaction_lag_ms",
    "offsets_retention_minutes",
    "queue_hold_max_ms",
    "retention_bytes",
    "retention_ms",
];

/// Sets each limit for the cluster that could drop without `broker`, and warns of what it cannot keep.
pub(super) async fn keep_defaults(admin: &Admin, broker: BrokerId) {
    // Brokers before 0.4.0 do not know this call, and each follows its own file.
    let Ok(configs) = admin.describe_cluster_configs().await else { return };
    for ClusterConfig { key, value, is_set, mut brokers, .. } in configs {
        let Some(own) = brokers.remove(&broker) else { continue };
        // Another broker with the same value may be leaving too.
        if is_set || brokers.values().all(|other| *other == own) {
            continue;
        }
        let subject = format!("the configs of brokers differ, and that of broker {broker} has {key}={own}");
        if key == "cleanup_policy" {
            note(format_args!(
                "{subject}; without it, the policy of the others may delete records; to choose one, run: \
                 tidelog cluster config set {key}=POLICY"
            ));
        } else if own == value && LIMITS.contains(&key.as_str()) {
            match admin.alter_cluster_configs([ConfigChange::Set { key: key.clone(), value }]).await {
                Ok(_) => note(format_args!(
                    "{subject}, which is now set for the cluster; to apply the lower value of the other brokers, run: \
                     tidelog cluster config reset {key}"
                )),
                Err(error) => note(format_args!("{subject}; without it, data is deleted sooner: {error}")),
            }
        }
    }
}
