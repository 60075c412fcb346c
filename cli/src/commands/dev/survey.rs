//! Measures the state of the brokers: by their processes, their health checks and the cluster's metadata.

use futures_util::future::join_all;
use tidelog_client::{BrokerId, BrokerStatus, ClusterDescription};
use tidelog_command::error::{CommandError, DevError};
use tidelog_command::session::dev_cluster::ProcessState;
use tidelog_command::session::dev_cluster::{DevNode, DevState};
use tidelog_command::session::{ANSWER_TIMEOUT, Trust, http};
use tidelog_server::transport::health::Readiness;
use tokio::time::timeout;

use super::access;
use super::majority::reaches_majority;

/// The state of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BrokerState {
    /// The broker serves clients.
    Up,
    /// The broker is opening its partitions, or waits for its cluster.
    Starting,
    /// The broker cannot reach a majority of the voters of the metadata group.
    NoMajority,
    /// The broker is shutting down.
    Stopping,
    /// The process runs, but does not answer its health check.
    NoAnswer,
    Paused,
    Down,
    /// The broker is no longer a member of the cluster, whether or not its process runs.
    Removed,
}

impl BrokerState {
    /// Returns the word that `tidelog dev status` shows.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Starting => "starting",
            Self::NoMajority => "no-majority",
            Self::Stopping => "stopping",
            Self::NoAnswer => "no-answer",
            Self::Paused => "paused",
            Self::Down => "down",
            Self::Removed => "removed",
        }
    }
}

/// The measured state of all brokers.
#[derive(Debug)]
pub(super) struct Survey {
    /// In the order of [`DevState::nodes`].
    pub(super) brokers: Vec<Surveyed>,
}

/// What one broker has answered.
#[derive(Debug)]
pub(super) struct Surveyed {
    pub(super) id: u32,
    pub(super) state: BrokerState,
    pub(super) status: Option<BrokerStatus>,
    /// Whether the broker has refused all credentials, so that only its health is known.
    pub(super) needs_login: bool,
    /// The broker's own copy of the metadata, which may be stale.
    cluster: Option<ClusterDescription>,
}

impl Survey {
    /// Asks all brokers at once.
    pub(super) async fn take(state: &DevState) -> Self {
        let asked: Vec<_> = state.nodes.iter().map(|node| ask(state, node)).collect();
        let mut survey = Self { brokers: join_all(asked).await };
        let of_leader = survey.metadata_of_leader().cloned();
        for (broker, node) in survey.brokers.iter_mut().zip(&state.nodes) {
            let is_listed = |cluster: &ClusterDescription| cluster.brokers.iter().any(|it| it.id.get() == node.id);
            let is_missing = of_leader.as_ref().is_some_and(|cluster| !is_listed(cluster));
            // A broker with a new data directory is missing until it has registered.
            if is_missing && node.has_joined() && broker.state != BrokerState::Starting {
                broker.state = BrokerState::Removed;
            } else if broker.lacks_majority(state) {
                broker.state = BrokerState::NoMajority;
            }
        }
        survey
    }

    /// Checks whether the leader of the metadata group has answered, so that removed brokers are known.
    pub(super) fn has_leader(&self) -> bool {
        self.metadata_of_leader().is_some()
    }

    /// Returns the largest number of voters of the metadata group that a broker knows of; 0 if none has answered.
    pub(super) fn voter_count(&self) -> usize {
        let known = self.brokers.iter().filter_map(|broker| broker.cluster.as_ref());
        known.map(|cluster| cluster.voters.len()).max().unwrap_or(0)
    }

    /// Lists the brokers that are in a state.
    pub(super) fn ids_in(&self, state: BrokerState) -> Vec<u32> {
        self.brokers.iter().filter(|broker| broker.state == state).map(|broker| broker.id).collect()
    }

    /// Lists the members of the cluster. Without a leader, any broker that knows of a removal is believed.
    pub(super) fn members(&self) -> Vec<u32> {
        let known = || self.brokers.iter().filter_map(|broker| broker.cluster.as_ref());
        let is_member = |id: &u32| known().all(|cluster| cluster.brokers.iter().any(|it| it.id.get() == *id));
        self.brokers.iter().map(|broker| broker.id).filter(is_member).collect()
    }

    /// Returns the metadata of the broker that leads the metadata group, which is the only current copy.
    fn metadata_of_leader(&self) -> Option<&ClusterDescription> {
        let mut ready = self.brokers.iter().filter(|broker| broker.state == BrokerState::Up);
        ready.find_map(|broker| broker.cluster.as_ref().filter(|it| it.controller == Some(BrokerId::new(broker.id))))
    }
}

impl Surveyed {
    /// Checks whether a ready broker has lost its majority. Its health check would show that only after five seconds.
    fn lacks_majority(&self, state: &DevState) -> bool {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.state == BrokerState::Up) else { return false };
        let voters: Vec<u32> = cluster.voters.iter().map(|voter| voter.get()).collect();
        // The user may have added brokers with `tidelog serve`, whose state is unknown here.
        let is_up = |id| state.node(id).is_none() || is_running(state, id);
        !voters.is_empty() && !reaches_majority(state, self.id, &voters, is_up)
    }
}

/// Checks whether the process of a broker runs and is not paused.
pub(super) fn is_running(state: &DevState, id: u32) -> bool {
    state.node(id).is_some_and(|node| node.process_state() == ProcessState::Running)
}

/// Returns the state of a broker by its process and its health check, which needs neither TLS nor a login.
pub(super) async fn state_of(node: &DevNode) -> BrokerState {
    match node.process_state() {
        ProcessState::Down => return BrokerState::Down,
        ProcessState::Paused => return BrokerState::Paused,
        ProcessState::Running => {}
    }
    let address = node.http_address.to_string();
    let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, http::get(&Trust::default(), &address, "/health/ready", 4096)).await
    else {
        return BrokerState::NoAnswer;
    };
    let answer = String::from_utf8_lossy(&answer);
    let reports = |readiness: Readiness| readiness.unready_reason().is_some_and(|reason| answer.contains(reason));
    if answer.starts_with("HTTP/1.1 200 ") {
        BrokerState::Up
    } else if reports(Readiness::Starting) {
        BrokerState::Starting
    } else if reports(Readiness::CutOff) {
        BrokerState::NoMajority
    } else if reports(Readiness::Ending) {
        BrokerState::Stopping
    } else {
        BrokerState::NoAnswer
    }
}

async fn ask(state: &DevState, node: &DevNode) -> Surveyed {
    let mut broker =
        Surveyed { id: node.id, state: state_of(node).await, status: None, needs_login: false, cluster: None };
    if !matches!(broker.state, BrokerState::Up | BrokerState::NoMajority) {
        return broker;
    }
    let details = async {
        let admin = access::connect(state, node).await?.admin();
        let cluster = admin.describe_cluster().await?;
        let id = BrokerId::new(node.id);
        let is_listed = cluster.brokers.iter().any(|listed| listed.id == id);
        broker.cluster = Some(cluster);
        if is_listed {
            broker.status = Some(admin.describe_broker(id).await?);
        }
        Ok(())
    };
    let asked: Result<Result<(), CommandError>, _> = timeout(ANSWER_TIMEOUT, details).await;
    broker.needs_login = matches!(asked, Ok(Err(CommandError::Dev(DevError::NoLogin))));
    broker
}
