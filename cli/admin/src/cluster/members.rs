//! `tidelog cluster members`: lists the brokers.

use serde_json::json;
use tidelog_client::{Admin, ClusterDescription};
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{ANSWER_TIMEOUT, Brokers, Connection};
use tidelog_command::terminal::{Table, or_dash};

pub(super) async fn list(connection: Connection, options: Options) -> Result<Outcome, CommandError> {
    let admin = connection.admin().await?;
    let cluster = admin.describe_cluster().await?;
    let table = table(&admin, cluster).await;
    options.print(|output| table.write(output))
}

/// Lists the brokers, with the state that each of them reports.
pub(super) async fn table(admin: &Admin, cluster: ClusterDescription) -> Table<7> {
    let mut table = Table::new(&["BROKER", "ADDRESS", "RACK", "METADATA", "LEADS", "REPLICAS", "VERSION"]);
    let brokers = Brokers::of(admin, cluster, ANSWER_TIMEOUT).await;
    let missing = if brokers.refusal.is_some() { "needs describe on cluster" } else { "does not answer" };
    for (broker, status) in brokers.all() {
        let (id, address, rack) = (broker.id, &broker.address, &broker.rack);
        let role = brokers.role(id, ["leads", "votes", "follows"]);
        let (leads, replicas) = status.map(|status| (status.leader_count, status.replica_count)).unzip();
        let version = status.map(|status| &status.version);
        let missing = if address.is_empty() { "lacks this listener" } else { missing };
        let shown = version.map_or(missing, String::as_str).to_owned();
        table.row(
            [
                id.to_string(),
                address.clone(),
                or_dash(rack.as_ref()),
                role.to_owned(),
                or_dash(leads),
                or_dash(replicas),
                shown,
            ],
            json!({
                "type": "member",
                "broker": id.get(),
                "address": address,
                "rack": rack,
                "metadata": role,
                "answers": status.is_some() || brokers.refusal.is_some(),
                "leads": leads,
                "replicas": replicas,
                "version": version,
            }),
        );
    }
    table
}
