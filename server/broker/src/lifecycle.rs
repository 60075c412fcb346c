//! Starts a node on its data directory with all background tasks, and stops it.

mod find_cluster;
mod raise_version;
pub mod start_error;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidelog_log::environment::Environment;
use tidelog_proto::api::v1;
use tidelog_proto::security::scram::Verifier;
use tidelog_raft::metadata::security::SecurityCommand;
use tidelog_raft::metadata::{Address, ClusterVersion, MetadataCommand, MetadataError};
use tidelog_raft::peers::Connector;
use tidelog_raft::tasks::{TaskKind, spawn};
use tidelog_raft::{Host, ProposeError, blocking};
use tokio::time::Instant;

pub use self::find_cluster::leave_empty_cluster;
use crate::admin::replicas::healing;
use crate::cold::Access;
use crate::connections::called_addresses::CalledAddresses;
use crate::consumer_groups::{ConsumerGroups, lag};
use crate::data_plane::DataPlane;
use crate::lifecycle::find_cluster::{JOIN_RETRY, find_cluster, look_for_others};
use crate::lifecycle::start_error::StartError;
use crate::mirrors::MirrorHolds;
use crate::queues::retention::QueueHolds;
use crate::replicas::feature::Feature;
use crate::replicas::{
    Node, clock_skew, defaults, directory_marks, findings, health, maintenance, metadata_voters, preferred_leaders,
    reconcile, routing, scrub,
};
use crate::services::Services;
use crate::tier::grace::GraceHolds;
use crate::tier::tail::UploadHolds;
use crate::transactions::{self, TransactionCoordinators};
use crate::{gauges as cluster, queues};

/// How often a broker logs that it is still waiting for its cluster.
const JOIN_LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Node {
    /// Opens the data directory and the metadata group. The caller must then start the gRPC port: other brokers have to
    /// reach this one at `address`, or [`Node::join_or_found`] may wait forever. `described` lists the broker's configs in the
    /// form that the admin API returns. With `is_founder`, the broker creates a cluster, whatever `join` names.
    ///
    /// # Errors
    /// The data directory cannot be used.
    pub fn open(
        environment: Arc<dyn Environment>,
        connector: Connector,
        plane: Arc<DataPlane>,
        address: Address,
        described: Vec<v1::Config>,
        is_founder: bool,
        services: Services,
    ) -> BoxFuture<'static, Result<Arc<Self>, StartError>> {
        Box::pin(async move {
            let (config, broker_id) = (Arc::clone(&plane.config), plane.config.node_id);
            environment.mapping_cache().set_limits(config.segment_mappings_max, config.segment_mapped_bytes_max);
            let host_config = find_cluster(&environment, connector, &config, &address, is_founder).await?;
            let open = move || Host::open(environment, &config.data_dir, broker_id, host_config);
            let host = blocking(open).await.map_err(|_| StartError::Stopped)?;
            let host = host.map_err(|error| StartError::of_host(broker_id, error))?;
            match host.environment().restrict_to_owner(host.path()) {
                Ok(false) => {}
                Ok(true) => tracing::info!("permissions of the data directory restricted to its owner"),
                Err(error) => {
                    tracing::warn!(%error, "other users can access the data directory; failed to restrict it");
                }
            }
            if plane.config.tier_url.is_some() {
                plane.cold.bucket.set_access(if plane.config.tier_read_only {
                    Access::ReadOnly
                } else {
                    Access::Undecided
                });
            }
            let metadata = host.open_metadata().await.map_err(|error| StartError::of_host(broker_id, error))?;
            let node = Arc::new(Self::new(plane, address, described, host, metadata, features(&services)));
            if node.config.dev {
                node.plane.called_addresses.get_or_init(|| CalledAddresses::new(broker_id, node.metadata.state()));
            }
            cluster::register(&node.plane.metrics, &node, &services);
            if let Some(warning) = findings::missing_journal(&node) {
                tracing::error!("{warning}");
            }
            Ok(node)
        })
    }

    /// Registers the broker with its cluster, raises an old cluster version, and opens the partitions, all without a
    /// timeout. With `first_admin`, the broker creates a cluster that requires logins.
    ///
    /// # Errors
    /// The cluster rejects the broker.
    pub fn join_or_found(
        self: &Arc<Self>,
        services: Services,
        first_admin: Option<Vec<Verifier>>,
    ) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            let background = TaskKind::Background(&self.scope);
            let draining = TaskKind::Draining(&self.scope);

            // Start these tasks before registering. The registration may not commit until this broker has voted in the
            // metadata group and added other brokers to that group.
            spawn(draining, "metadata replica", reconcile::keep_metadata_open(Arc::clone(self)));
            spawn(background, "metadata voters", metadata_voters::follow(Arc::clone(self)));
            spawn(background, "find other brokers", look_for_others(Arc::clone(self)));
            if let Some(verifiers) = first_admin {
                self.found(verifiers).await?;
            }
            self.register().await?;
            spawn(draining, "directory marks", directory_marks::run(Arc::clone(self)));
            self.plane.gate.set_current();
            // The metadata is current now, so it shows which brokers make a majority.
            let is_lost_time_stored = clock_skew::start(self).await;
            raise_version::run(self, is_lost_time_stored).await?;
            crate::tier::outages::load(self).await;
            spawn(background, "share defaults", defaults::share(Arc::clone(self)));
            self.registered.send_replace(true);
            // This task ends by itself instead of being cancelled, because a replica must not be dropped halfway through
            // opening or closing.
            spawn(draining, "reconcile replicas", reconcile::run(Arc::clone(self)));
            // The queue supervisor is not cancelled at shutdown either: it must first wait for the queue tasks that it has
            // started.
            spawn(draining, "queues", queues::supervisor::run(Arc::clone(self), Arc::clone(&services.queues)));
            self.start_maintenance(&services);
            crate::tier::store_id::await_report(self).await;
            // Answer requests after a bounded time, for the partitions that are open by then. But return, which makes the
            // broker ready, only when all replicas are open, however long that takes.
            let version = self.metadata.state().borrow().metadata_version();
            self.wait_until_settled(None).await;
            self.joined.send_replace(true);
            if *self.reconciled.borrow() < version {
                self.wait_until_reconciled().await;
                self.wait_until_settled(None).await;
            }
            Ok(())
        })
    }

    /// Starts the tasks that need the current metadata.
    fn start_maintenance(self: &Arc<Self>, services: &Services) {
        let background = TaskKind::Background(&self.scope);
        spawn(background, "routing", routing::run(Arc::clone(self)));
        spawn(background, "report health", health::report(Arc::clone(self)));
        spawn(background, "maintenance", maintenance::run(Arc::clone(self)));
        spawn(background, "watch the disk", maintenance::watch_disk(Arc::clone(self)));
        spawn(background, "scrub", scrub::run(Arc::clone(self)));
        spawn(background, "preferred leaders", preferred_leaders::run(Arc::clone(self)));
        spawn(background, "self-healing", healing::run(Arc::clone(self), Arc::clone(&services.healing)));
        spawn(background, "group lag", lag::run(Arc::clone(self), Arc::clone(&services.lags)));
        spawn(background, "transactions", transactions::run(Arc::clone(self), Arc::clone(&services.transactions)));
        spawn(background, "tiered storage", crate::tier::run(Arc::clone(self), Arc::clone(&services.restores)));
        spawn(
            background,
            "save the cluster",
            crate::restore::save::run(Arc::clone(self), Arc::clone(&services.restores)),
        );
    }

    /// Creates the cluster and its first admin. Both steps may be repeated after a crash.
    async fn found(&self, verifiers: Vec<Verifier>) -> Result<(), StartError> {
        let (cluster_id, cluster_version) = (self.host.me().identity.cluster_id, ClusterVersion::NEWEST);
        let initialize = MetadataCommand::Security(SecurityCommand::Initialize { verifiers });
        for command in [MetadataCommand::FormatCluster { cluster_id, cluster_version }, initialize] {
            while let Err(error) = self.metadata.propose(&command).await {
                if !error.is_retriable() {
                    return Err(StartError::Register(error));
                }
                tokio::time::sleep(JOIN_RETRY).await;
            }
        }
        Ok(())
    }

    /// Registers the broker, retrying until the cluster accepts or rejects it.
    async fn register(&self) -> Result<(), StartError> {
        let me = self.host.me();
        let registration = me.registration(self.address.clone(), self.config.rack.clone());
        let mut logged_at = Instant::now();
        loop {
            let mut outcome = self.metadata.propose(&registration).await;
            if me.identity.is_founder && matches!(outcome, Err(ProposeError::Refused(MetadataError::NotFormatted))) {
                // No cluster exists yet: this broker creates it.
                let (cluster_id, cluster_version) = (me.identity.cluster_id, ClusterVersion::NEWEST);
                outcome = self.metadata.propose(&MetadataCommand::FormatCluster { cluster_id, cluster_version }).await;
                if outcome.is_ok() {
                    continue;
                }
            }
            match outcome {
                Ok(_) => return Ok(()),
                Err(error) if error.is_retriable() => {
                    if logged_at.elapsed() >= JOIN_LOG_INTERVAL {
                        logged_at = Instant::now();
                        tracing::warn!(reason = %error, "waiting for the cluster to register this broker");
                    }
                    tokio::time::sleep(JOIN_RETRY).await;
                }
                Err(error) => {
                    // The cluster may have registered a start that then fences itself for a conflict. With a lower
                    // boot counter, the directory would look like an older copy.
                    let is_rejected = self.metadata.conflict().is_none() || self.host.peers().rejection().is_some();
                    if is_rejected && let Err(error) = self.host.note_refused() {
                        tracing::error!(%error, "failed to record the rejected registration");
                    }
                    return Err(StartError::Register(error));
                }
            }
        }
    }

    /// Closes every partition, then the metadata group, then the data directory. All streams must have ended; requests
    /// still pending get no reply.
    ///
    /// # Errors
    /// Something failed to close, or a background task has panicked. Acknowledged records are on disk nevertheless.
    pub fn stop(self: Arc<Self>) -> BoxFuture<'static, Result<(), StartError>> {
        Box::pin(async move {
            self.scope.stop().await;
            let open = std::mem::take(&mut *self.partitions());
            let closing = open.into_values().map(|partition| async move { partition.group.close().await });
            let closed = reconcile::all_ended(closing).await;
            let metadata_closed = self.metadata.close().await;
            let panic = self.supervisor().panic();
            let Some(node) = Arc::into_inner(self) else { return Err(StartError::InUse) };
            let host = node.host;
            let stopped = blocking(move || host.shutdown()).await.map_err(|_| StartError::Stopped)?;
            if let Some(panic) = panic {
                return Err(StartError::Panic(panic));
            }
            closed.and(metadata_closed).map_err(StartError::Close)?;
            stopped.map_err(StartError::Host)
        })
    }
}

/// Returns the features that take part in the life of replicas.
fn features(services: &Services) -> Vec<Box<dyn Feature>> {
    vec![
        Box::new(ConsumerGroups),
        Box::new(QueueHolds(Arc::clone(&services.queues))),
        Box::new(TransactionCoordinators(Arc::clone(&services.transactions))),
        Box::new(UploadHolds),
        Box::new(GraceHolds),
        Box::new(MirrorHolds),
    ]
}
