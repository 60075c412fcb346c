//! `Admin.DescribeCluster` and `Admin.DescribeBroker`.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::OptionFuture;
use tidelog_proto::api::v1;
use tidelog_proto::error_code::ErrorCode;
use tidelog_proto::group::METADATA_GROUP_NAME;
use tidelog_proto::ids::BrokerId;
use tidelog_raft::metadata::ClusterVersion;
use tidelog_raft::{Election, METADATA_LOG};

use crate::access::Access;
use crate::access::permission::DescribeCluster;
use crate::admin::replicas::sizes;
use crate::alert_book::Alert;
use crate::cluster::describe;
use crate::finding::AlertRule;
use crate::open_files;
use crate::replicas::clock_skew;
use crate::replicas::health::{Trouble, troubles};
use crate::replicas::{Node, disk_check, status};
use crate::reply_error::CallError;

/// The maximum number of under-replicated or leaderless partitions that a response lists.
const TROUBLED_MAX: usize = 1000;

pub async fn describe_cluster(
    node: &Node,
    access: &Access,
    _: v1::DescribeClusterRequest,
) -> Result<v1::DescribeClusterResponse, CallError> {
    let state = node.metadata.state().borrow().clone();
    Ok(v1::DescribeClusterResponse {
        cluster_id: describe::cluster_id(&state),
        controller_id: describe::controller(node),
        brokers: describe::brokers_for(&state, access),
        metadata_version: state.metadata_version().get(),
        voter_ids: node.metadata.voters().into_iter().map(BrokerId::get).collect(),
        cluster_version: state.cluster_version().map_or(0, ClusterVersion::get),
        cluster_version_supported: state.cluster_version_supported().map_or(0, ClusterVersion::get),
    })
}

pub async fn describe_broker(
    node: &Node,
    access: &Access,
    request: v1::DescribeBrokerRequest,
) -> Result<v1::DescribeBrokerResponse, CallError> {
    access.permit::<DescribeCluster>(())?;
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let (replicas, leads, log_bytes) = status::look(node, |statuses| {
        let leads = statuses.values().filter(|status| status.is_serving && status.health.is_led).count();
        (statuses.len(), leads, statuses.values().map(|status| status.log_bytes).sum())
    });
    let environment = Arc::clone(node.host.environment());
    let dir = node.host.path().to_owned();
    let space = tidelog_raft::blocking(move || {
        Ok::<_, io::Error>((environment.total_bytes(&dir)?, environment.free_bytes(&dir)?))
    })
    .await;
    let (total_bytes, free_bytes) = space.and_then(|space| space).map_err(|error| {
        let message = format!("failed to read the free space of the data directory: {error}");
        CallError::from(v1::Error::new(ErrorCode::StorageError, message))
    })?;
    let disk_check = OptionFuture::from(request.check_disk.then(|| disk_check::run(node))).await;
    if request.check_disk {
        node.alert_checks.check_now().await;
    }
    let (alerts, alerts_left_out) = {
        let known = node.alerts.lock();
        (known.firing().map(alert).collect(), count(known.left_out()))
    };
    let (troubled_partitions, troubled_partitions_left_out) = troubled(node);
    Ok(v1::DescribeBrokerResponse {
        broker: Some(v1::BrokerAddress {
            broker_id: node.config.node_id.get(),
            address: access.listener().map_or(&node.address, |listener| &listener.address).to_string(),
            rack: node.config.rack.as_ref().map(ToString::to_string),
        }),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_ms: node.started_ms,
        replica_count: count(replicas),
        leader_count: count(leads),
        data_dir: Some(v1::DataDirDescription {
            total_bytes,
            free_bytes,
            reserve_bytes: node.config.disk_reserve_bytes,
            log_bytes,
        }),
        alerts,
        alerts_left_out,
        elections: elections(node),
        troubled_partitions,
        troubled_partitions_left_out,
        traffic: Some(node.plane.metrics.traffic()),
        exhausted_descriptors_max: open_files::limit().filter(|_| node.lacks_descriptors.load(Ordering::Relaxed)),
        replica_sizes: if request.include_replica_sizes { sizes::own(node) } else { Vec::new() },
        disk_check,
        problems: problems(node).into_iter().map(alert).collect(),
    })
}

/// Returns the alerts that make the cluster unhealthy. A jump of the time is not among them, as a suspend looks the same.
fn problems(node: &Node) -> Vec<Alert> {
    let has_wrong_clock = clock_skew::problem(node).is_some();
    node.alerts.lock().problems().filter(|alert| alert.rule != AlertRule::ClockSkew || has_wrong_clock).collect()
}

/// Lists up to [`TROUBLED_MAX`] partitions that are under-replicated or have no leader. Also returns how many more
/// there are.
fn troubled(node: &Node) -> (Vec<v1::TroubledPartition>, u32) {
    let state = node.metadata.state().borrow().clone();
    let (mut troubled, mut left_out) = (Vec::new(), 0);
    for Trouble { identity, is_led, out_of_sync } in troubles(node) {
        let topic = state.topic(identity.topic_id).map(|topic| topic.name.as_str());
        let Some(topic) = topic.or((identity == METADATA_LOG).then_some(METADATA_GROUP_NAME)) else { continue };
        if troubled.len() == TROUBLED_MAX {
            left_out += 1;
            continue;
        }
        troubled.push(v1::TroubledPartition {
            topic: topic.to_owned(),
            partition: identity.partition.get(),
            without_leader: !is_led,
            missing_broker_ids: out_of_sync.iter().map(|broker| broker.get()).collect(),
        });
    }
    (troubled, left_out)
}

fn elections(node: &Node) -> Vec<v1::Election> {
    let state = node.metadata.state().borrow().clone();
    let newest = node.peers().metrics().elections.newest().into_iter();
    let elections = newest.filter_map(|Election { group, epoch, time_ms }| {
        let topic = if group == METADATA_LOG { None } else { Some(state.topic(group.topic_id)?.name.to_string()) };
        Some(v1::Election { topic, partition: group.partition.get(), leader_epoch: epoch.get(), time_ms })
    });
    elections.collect()
}

fn alert(alert: Alert) -> v1::Alert {
    let Alert { rule, group, message, since_ms } = alert;
    v1::Alert { rule: rule.as_str().to_owned(), group_id: group, message, since_ms }
}
