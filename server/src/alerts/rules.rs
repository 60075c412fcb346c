//! The alert rules: checks of the broker's local state, without requests to other brokers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidelog_broker::alert_book::AlertChange;
use tidelog_broker::clock::now_ms;
use tidelog_broker::cluster::describe;
use tidelog_broker::consumer_groups::group_lags::SharedLags;
use tidelog_broker::finding::{AlertRule, Finding};
use tidelog_broker::open_files::OpenFiles;
use tidelog_broker::replicas::health::{Trouble, troubles};
use tidelog_broker::replicas::{Node, clock_skew, maintenance};
use tidelog_broker::services::Services;
use tidelog_log::LogIdentity;
use tidelog_port::tls::acceptor::Acceptor;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::METADATA_LOG;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::alerts::{CHANGES_WAITING_MAX, Webhook, limits};
use crate::protocols::ProtocolState;

/// The longest interval between two checks.
const INTERVAL: Duration = Duration::from_secs(5);

/// An alert fires when the certificate is valid for fewer days than this.
const CERTIFICATE_DAYS_MIN: i64 = 14;

/// The state that the rules read beside the node.
pub(crate) struct Watched {
    pub(crate) services: Services,
    pub(crate) protocols: ProtocolState,
    pub(crate) tls: Option<Arc<Acceptor>>,
}

/// Checks all rules periodically, and reports fired and resolved alerts to the webhook.
pub(crate) async fn run(node: Arc<Node>, watched: Watched) {
    let cluster_id = describe::cluster_id(&node.metadata.state().borrow());
    let webhook = node.config.alert_webhook.clone().map(|url| Webhook {
        url,
        token_file: node.config.alert_webhook_token_file.clone(),
        cluster_id,
        broker_id: node.config.node_id,
        delivered: node.plane.metrics.alerts_delivered.clone(),
        undelivered: node.plane.metrics.alerts_undelivered.clone(),
    });
    let (sender, changes) = mpsc::channel(CHANGES_WAITING_MAX);
    let deliveries = async {
        if let Some(webhook) = webhook {
            webhook.run(changes).await;
        }
    };
    tokio::join!(check_periodically(&node, &watched, &sender), deliveries);
}

async fn check_periodically(node: &Node, watched: &Watched, webhook: &mpsc::Sender<AlertChange>) {
    // Check at least four times within `alert_after`, so that two brief violations are not mistaken for a lasting one.
    let mut ticks = interval(INTERVAL.min(node.config.alert_after / 4));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let on_demand = &node.alert_checks;
    let mut sync_p99 = None;
    loop {
        tokio::select! {
            // Only a whole interval has enough syncs for a percentile.
            _ = ticks.tick() => sync_p99 = node.host.storage_metrics().sync_times.take_99th_percentile(),
            () = on_demand.asked.notified() => {}
        }
        let findings = check_rules(node, watched, sync_p99);
        let changes = node.alerts.lock().note(findings, Instant::now(), now_ms());
        on_demand.checked.notify_waiters();
        for change in changes {
            let (rule, message) = (change.alert.rule.as_str(), &change.alert.message);
            match change.is_firing {
                true => tracing::warn!(rule, "alert fired: {message}"),
                false => tracing::info!(rule, "alert resolved: {message}"),
            }
            if node.config.alert_webhook.is_some() && webhook.try_send(change).is_err() {
                node.plane.metrics.alerts_undelivered.inc();
            }
        }
    }
}

/// Returns the current findings. Within each rule, the worst comes first.
fn check_rules(node: &Node, watched: &Watched, sync_p99: Option<Duration>) -> Vec<Finding> {
    let config = &node.config;
    let mut findings = Vec::new();
    let mut wrong = |rule, message| findings.push(Finding { rule, group: None, message });

    let problems = [
        (AlertRule::DiskSpace, lack_of_space(node)),
        (AlertRule::OpenAccess, node.plane.gate.exposure()),
        (AlertRule::Certificate, watched.tls.as_deref().and_then(near_expiry)),
        (AlertRule::JwtKeys, node.plane.gate.jwt.problem()),
        (AlertRule::ClockSkew, clock_skew::problem(node).or_else(|| clock_skew::jump(node))),
        (AlertRule::ClusterLimit, limits::problem(node)),
    ];
    for (rule, problem) in problems {
        if let Some(message) = problem {
            wrong(rule, message);
        }
    }

    if let Some(OpenFiles { open, limit }) = OpenFiles::read().filter(|files| files.is_short()) {
        let remedy =
            "partitions and connections fail to open; raise the limit (LimitNOFILE, ulimit -n) and restart the broker";
        wrong(AlertRule::OpenFiles, format!("{open} of {limit} file descriptors are in use: {remedy}"));
    }

    // The histogram contains only completed syncs, so a sync that is still stalled is measured separately.
    let slowest = sync_p99.max(maintenance::stalled_for(node));
    if let Some(slowest) =
        slowest.filter(|slowest| *slowest > config.alert_sync_p99 && !config.alert_sync_p99.is_zero())
    {
        let (took, limit) = (slowest.as_millis(), config.alert_sync_p99.as_millis());
        wrong(
            AlertRule::SlowSync,
            format!("the 99th percentile of disk sync latency is {took} ms, more than {limit} ms"),
        );
    }

    let (mut under_replicated, mut missing, mut without_leader) = (Vec::new(), BTreeSet::new(), Vec::new());
    let mut troubles = troubles(node);
    // An alert names its first partition, and that of a topic tells more than the metadata group.
    troubles.sort_by_key(|trouble| trouble.identity == METADATA_LOG);
    for Trouble { identity, is_led, out_of_sync } in troubles {
        under_replicated.extend((!out_of_sync.is_empty()).then_some(identity));
        missing.extend(out_of_sync);
        without_leader.extend((!is_led).then_some(identity));
    }
    let missing: Vec<String> = missing.iter().map(BrokerId::to_string).collect();
    let missing = format!("replicas are offline or lagging on broker {}", missing.join(", "));
    for (rule, partitions, limit, what) in [
        (AlertRule::UnderReplicated, under_replicated, config.alert_under_replicated_partitions, missing.as_str()),
        (
            AlertRule::WithoutLeader,
            without_leader,
            config.alert_partitions_without_leader,
            "the broker reaches no leader",
        ),
    ] {
        if let Some(first) = partitions.first().filter(|_| limit > 0 && partitions.len() as u64 >= limit) {
            let first = name(node, *first);
            match partitions.len() - 1 {
                0 => wrong(rule, format!("{what}: {first}")),
                more => wrong(rule, format!("{what}: {first}, and {more} more")),
            }
        }
    }

    findings.extend(findings_of_features(node, watched));
    findings
}

fn findings_of_features(node: &Node, watched: &Watched) -> Vec<Finding> {
    let services = &watched.services;
    let mut findings = Vec::new();
    findings.extend(tidelog_broker::replicas::defaults::findings(node));
    findings.extend(services.healing.finding());
    findings.extend(foreign_cluster(node));
    findings.extend(services.queues.reports.lock().values().flat_map(|report| report.findings.clone()));
    findings.extend(tidelog_broker::queues::owner::findings(node));
    findings.extend(tidelog_broker::replicas::findings::findings(node, &|identity| name(node, identity)));
    findings.extend(tidelog_broker::tier::monitor::findings(node, &|identity| name(node, identity)));
    findings.extend(watched.protocols.findings(node));
    findings.extend(tidelog_broker::schedules::ticker::findings(node));
    findings.extend(tidelog_broker::transactions::monitor::findings(node, &services.transactions));
    findings.extend(lagging_groups(node, &services.lags, node.config.alert_group_lag_seconds));
    findings
}

fn foreign_cluster(node: &Node) -> Option<Finding> {
    let foreign = node.peers().foreign_caller()?;
    let message = format!(
        "cluster {foreign} expects its broker {} at this address, but this broker belongs to cluster {}: check that it \
         has the right data directory",
        node.config.node_id,
        node.host.me().identity.cluster_id
    );
    Some(Finding { rule: AlertRule::ForeignCluster, group: None, message })
}

/// Describes the certificate that expires first, if it does so soon.
fn near_expiry(tls: &Acceptor) -> Option<String> {
    let (expires_ms, certificate) = tls.expiry();
    match expires_ms.saturating_sub(now_ms()).div_euclid(86_400_000) {
        ..0 => Some(format!("{certificate} has expired: replace it")),
        days @ ..CERTIFICATE_DAYS_MIN => Some(format!("{certificate} has {days} days left: replace it")),
        _ => None,
    }
}

/// Describes the free space of the disk, if there is too little.
fn lack_of_space(node: &Node) -> Option<String> {
    if let Some(shortage) = node.plane.disk_shortage() {
        return Some(format!("the broker rejects records: {shortage}"));
    }
    let (free_bytes, total_bytes) = node.plane.metrics.disk()?;
    let (free_percent, limit) = (free_bytes.saturating_mul(100) / total_bytes, node.config.alert_disk_free_percent);
    (free_percent < limit).then(|| format!("{free_percent} % of the disk is free, less than {limit} %"))
}

/// Returns the lagging groups that this broker coordinates, the largest lag first.
fn lagging_groups(node: &Node, lags: &SharedLags, limit_seconds: u64) -> Vec<Finding> {
    if limit_seconds == 0 {
        return Vec::new();
    }
    let (mut behind, beyond_end): (Vec<_>, Vec<_>) = {
        let lags = lags.lock();
        let beyond_end = lags.beyond_end().map(|(group_id, partition)| (group_id.to_string(), partition)).collect();
        // If a group's lag is unknown, use its last known value. Otherwise an unresponsive partition would resolve the
        // alert.
        let seconds = lags.known().chain(lags.unknown()).map(|(group_id, lag)| (lag.age_ms / 1000, group_id));
        let behind =
            seconds.filter(|(seconds, _)| *seconds > limit_seconds).map(|(age, id)| (age, id.to_string())).collect();
        (behind, beyond_end)
    };
    behind.sort_unstable_by(|one, other| other.cmp(one));
    let finding = |(seconds, group): (u64, String)| {
        let message = format!("group {group} lags by {seconds} s, more than {limit_seconds} s");
        Finding { rule: AlertRule::GroupLag, group: Some(group), message }
    };
    let lost = beyond_end.into_iter().map(|(group, partition)| {
        let remedy = format!("it reads no records there; to reset the offset, run: tidelog group seek {group}");
        let message =
            format!("group {group} committed an offset beyond the end of {}: {remedy}", name(node, partition));
        Finding { rule: AlertRule::GroupLag, group: Some(group), message }
    });
    // A group can both lag and have an offset beyond the log end. Its alert shows only the last finding, so list the
    // out-of-range offsets last.
    behind.into_iter().map(finding).chain(lost).collect()
}

/// Returns `TOPIC/PARTITION`, as users write it.
fn name(node: &Node, identity: LogIdentity) -> String {
    if identity == METADATA_LOG {
        return "the cluster's metadata".to_owned();
    }
    let state = node.metadata.state().borrow().clone();
    let topic = state.topic(identity.topic_id).map(|topic| topic.name.to_string());
    topic.map_or_else(|| identity.to_string(), |topic| format!("{topic}/{}", identity.partition))
}
