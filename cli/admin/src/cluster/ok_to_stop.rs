//! `tidelog cluster ok-to-stop`: checks that every partition stays writable without some brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use serde_json::json;
use tidelog_client::BrokerId;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, POLL_INTERVAL};
use tidelog_command::terminal::listed;
use tidelog_command::views::health::{Findings, Group, Replication, some_of, survey};
use tokio::time::{Instant, sleep};

use super::outage::Reachable;
use super::targets::check_members;

#[derive(Clone, Debug, Args)]
pub struct OkToStop {
    /// The broker to stop, or several that stop together, such as those of a rack.
    #[arg(value_name = "BROKER", required = true, value_delimiter = ',')]
    brokers: Vec<u32>,
    /// Repeat the check until the brokers can stop, for at most this time.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    timeout: u32,
    /// Ignore partitions with fewer than three replicas, which are offline whenever one of their brokers is. Likewise
    /// ignore the metadata of a cluster with fewer than three brokers.
    #[arg(long)]
    accept_downtime: bool,
    #[command(flatten)]
    connection: Connection,
}

impl OkToStop {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let deadline = Instant::now() + Duration::from_secs(self.timeout.into());
        let stopping: BTreeSet<BrokerId> = self.brokers.iter().copied().map(BrokerId::new).collect();
        let mut reasons = self.check(&stopping).await?;
        while !reasons.is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            reasons = self.check(&stopping).await?;
        }
        let is_ok = reasons.is_empty();
        options.print(|output| {
            for reason in &reasons {
                output.line(reason, || json!({ "type": "problem", "about": "stop", "problem": reason }))?;
            }
            let verdict = format!("{} to stop {}", if is_ok { "ok" } else { "not ok" }, named(&stopping));
            output.line(verdict, || json!({ "type": "ok-to-stop", "ok": is_ok, "brokers": self.brokers }))
        })?;
        Ok(if is_ok { Outcome::Done } else { Outcome::NotHealthy })
    }

    /// Returns the reasons against stopping the brokers now.
    async fn check(&self, stopping: &BTreeSet<BrokerId>) -> Result<Vec<String>, CommandError> {
        let reachable = Reachable::ask(&self.connection).await?;
        let Some(client) = &reachable.client else { return Ok(vec![reachable.outage()]) };
        let (admin, mut findings) = (client.admin(), Findings::default());
        let replication = survey(&admin, &mut findings).await.filter(|replication| !replication.is_cut_short);
        let Some(replication) = replication else {
            // Without the state of every replica, each problem of the cluster is a reason.
            return Ok(findings.problems.into_iter().map(|(text, _)| text).collect());
        };
        check_members(&admin, &self.brokers).await?;
        Ok(reasons(&replication, stopping, self.accept_downtime))
    }
}

/// Returns the reasons why some group would lack a majority of replicas in sync without the brokers in `stopping`.
fn reasons(replication: &Replication, stopping: &BTreeSet<BrokerId>, accepts_downtime: bool) -> Vec<String> {
    let opening = replication.opening();
    let mut by_reason: BTreeMap<String, BTreeSet<Group>> = BTreeMap::new();
    for (group, voters) in &replication.voters {
        let is_in_sync = |broker: &BrokerId| {
            let is_missing = replication.missing.get(broker).is_some_and(|groups| groups.contains(group));
            let is_open = replication.opened.contains_key(broker) && !opening.contains_key(broker);
            is_open && !is_missing && !replication.unable.contains(broker)
        };
        let staying = voters.iter().copied().filter(|broker| !stopping.contains(broker));
        let (in_sync, out_of_sync): (BTreeSet<_>, BTreeSet<_>) = staying.partition(is_in_sync);
        let staying_count = in_sync.len() + out_of_sync.len();
        // The metadata do not show which brokers a partition moves away from, so a move counts for every broker.
        let reason = if replication.moving.contains(group) {
            "replicas are moving; wait until the move is complete".to_owned()
        } else if staying_count == voters.len() || (accepts_downtime && voters.len() < 3) {
            continue;
        } else if voters.len() < 3 {
            "fewer than three replicas cannot lose one; add replicas, or use --accept-downtime".to_owned()
        } else if 2 * staying_count <= voters.len() {
            "a majority of the replicas would stop; stop fewer brokers at a time".to_owned()
        } else if 2 * in_sync.len() <= voters.len() {
            format!("no majority would be left in sync; wait for {}", named(&out_of_sync))
        } else if replication.without_leader.contains(group) {
            "there is no leader; see tidelog cluster health".to_owned()
        } else {
            continue;
        };
        by_reason.entry(reason).or_default().insert(group.clone());
    }
    by_reason.iter().map(|(reason, groups)| format!("{}: {reason}", some_of(groups))).collect()
}

fn named(brokers: &BTreeSet<BrokerId>) -> String {
    format!("{} {}", if brokers.len() == 1 { "broker" } else { "brokers" }, listed(brokers))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids<T: FromIterator<BrokerId>>(ids: &[u32]) -> T {
        ids.iter().copied().map(BrokerId::new).collect()
    }

    fn partition(topic: &str) -> Group {
        Group::Partition(topic.to_owned(), 0)
    }

    /// Returns five brokers that all vote on the metadata, with a partition on the first three.
    fn cluster() -> Replication {
        let mut cluster = Replication::default();
        cluster.voters.extend([(Group::Metadata, ids(&[1, 2, 3, 4, 5])), (partition("t"), ids(&[1, 2, 3]))]);
        cluster.opened.extend((1..=5).map(|id| (BrokerId::new(id), 9)));
        cluster
    }

    #[test]
    fn broker_may_stop_only_if_a_majority_in_sync_remains() {
        let lagging =
            |cluster: &mut Replication| drop(cluster.missing.insert(BrokerId::new(3), [partition("t")].into()));
        let silent = |cluster: &mut Replication| cluster.opened.retain(|broker, _| broker.get() != 3);
        let starting = |cluster: &mut Replication| cluster.opened.extend([(BrokerId::new(3), 0)]);
        let full = |cluster: &mut Replication| cluster.unable.extend([BrokerId::new(3)]);
        assert_eq!(reasons(&cluster(), &ids(&[1]), false), [""; 0]);
        for fault in [lagging, silent, starting, full] {
            let mut cluster = cluster();
            fault(&mut cluster);
            assert_eq!(
                reasons(&cluster, &ids(&[1]), true),
                ["t/0: no majority would be left in sync; wait for broker 3"]
            );
            assert_eq!(reasons(&cluster, &ids(&[3]), false), [""; 0], "the faulty broker itself");
            assert_eq!(reasons(&cluster, &ids(&[4]), false), [""; 0], "a broker without the partition");
        }
    }

    #[test]
    fn several_brokers_and_the_metadata_are_judged_together() {
        assert_eq!(reasons(&cluster(), &ids(&[1, 4]), false), [""; 0]);
        let expected = "the cluster's metadata: a majority of the replicas would stop; stop fewer brokers at a time";
        assert_eq!(reasons(&cluster(), &ids(&[1, 4, 5]), false), [expected]);
    }

    #[test]
    fn single_replica_needs_consent_and_a_move_must_end() {
        let mut cluster = cluster();
        cluster.voters.insert(partition("lone"), ids(&[1]));
        assert!(reasons(&cluster, &ids(&[1]), false)[0].starts_with("lone/0: fewer than three replicas"));
        assert_eq!(reasons(&cluster, &ids(&[1]), true), [""; 0]);
        cluster.moving.insert(partition("t"));
        assert_eq!(reasons(&cluster, &ids(&[5]), true), ["t/0: replicas are moving; wait until the move is complete"]);
    }
}
