//! `tidelog cluster upgrade`: finalizes an upgrade.

use serde_json::json;
use tidelog_client::ClusterUpgrade;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;

pub(super) async fn finalize(connection: Connection, options: Options) -> Result<Outcome, CommandError> {
    let upgraded = connection.admin().await?.upgrade_cluster().await;
    let ClusterUpgrade { previous_version, version } = upgraded?;
    let text = if previous_version == version {
        format!("the cluster uses version {version}, the newest that all brokers support")
    } else {
        format!("the cluster version was raised from {previous_version} to {version}")
    };
    options.print_line(
        text,
        || json!({ "type": "upgraded", "cluster_version": version, "previous_cluster_version": previous_version }),
    )
}
