//! Protects the messages that may be meant for the queues of a mirror, unless that has imported their bindings.
//!
//! Such a queue is *unbound* while it rests, and then until an import has taken it over, which follows all its
//! bindings. A declaration alone does not end that, because the bindings come later.
//!
//! A resting queue still belongs to the source, so only messages without a route are refused for it. After the
//! promotion, any message of an exchange may be meant for it, so all of them wait, and so do dead letters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_broker::amqp_topology::may_have_bindings;
use tidelog_broker::connections::Attempts;
use tidelog_broker::connections::origin::Origin;
use tidelog_broker::finding::{AlertRule, Finding};
use tidelog_proto::group::GroupId;
use tidelog_proto::queue::DLQ_SUFFIX;
use tidelog_proto::security::Name;
use tidelog_raft::metadata::{MetadataState, MirroredTopic};
use tokio::time::Instant;

use super::cluster::Cluster;
use super::log::TopologyLog;
use crate::topology::Topology;
use crate::topology::decoded::Decoded;
use crate::topology::entry::Kind;
use crate::topology::names::{self, GENERATED};
use crate::wire::fault::{Result, ensure, fault};

const IMPORT: &str = "import the source's definitions with `tidelog amqp import FILE --restored`";

/// The way for programs that declare their own bindings.
const CONFIRM: &str = "or confirm the present ones with `tidelog amqp export | tidelog amqp import - --restored`";

/// Publishers report their wait much more often than this.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// How long a virtual host counts as unbound without another look.
const UNBOUND_LIFETIME: Duration = Duration::from_millis(100);

/// How many queues a message names.
const LISTED_MAX: usize = 10;

/// Knows which virtual hosts wait for the bindings of mirrored queues.
pub(crate) struct UnboundQueues {
    cluster: Arc<Cluster>,
    log: Arc<TopologyLog>,
    hosts: Mutex<Hosts>,
    /// Publishes that are refused because the queues of a mirror lack their bindings.
    refusals: Attempts,
}

/// What a broker knows about the virtual hosts that may have unbound queues.
#[derive(Default)]
struct Hosts {
    /// Those that have no promoted one at a version of the metadata. This spares each publish a look at all queues.
    bound: BTreeSet<String>,
    metadata_version: u64,
    /// Those that have one, with the time of that look. Thousands of waiting publishers would each repeat it.
    unbound: BTreeMap<String, Instant>,
    /// Those in which publishers wait, with the time of their last report.
    waiting: BTreeMap<String, Instant>,
}

impl UnboundQueues {
    pub(super) fn new(cluster: &Arc<Cluster>, log: &Arc<TopologyLog>) -> Self {
        Self {
            cluster: Arc::clone(cluster),
            log: Arc::clone(log),
            hosts: Mutex::default(),
            refusals: Attempts::default(),
        }
    }

    /// Checks whether a virtual host may have a promoted queue that lacks its bindings.
    pub(crate) fn awaits_bindings(&self, virtual_host: &str) -> bool {
        let metadata_version = {
            let state = self.cluster.borrow_metadata();
            if state.mirrors().all().next().is_none() {
                return false;
            }
            state.metadata_version().get()
        };
        {
            let mut hosts = self.hosts.lock();
            if hosts.metadata_version < metadata_version {
                hosts.metadata_version = metadata_version;
                hosts.bound.clear();
            }
            if hosts.bound.contains(virtual_host) {
                return false;
            }
            if hosts.unbound.get(virtual_host).is_some_and(|seen| seen.elapsed() < UNBOUND_LIFETIME) {
                return true;
            }
        }
        let is_bound = self.promoted_unbound(virtual_host).is_empty();
        let mut hosts = self.hosts.lock();
        hosts.unbound.remove(virtual_host);
        if !is_bound {
            hosts.unbound.insert(virtual_host.to_owned(), Instant::now());
        } else if hosts.metadata_version == metadata_version {
            hosts.bound.insert(virtual_host.to_owned());
        }
        !is_bound
    }

    /// Refuses a client one of the port's last places while its virtual host waits for bindings. At the limit,
    /// waiting publishers give way, so without this they would keep displacing each other.
    pub(crate) fn keep_places_for_import(&self, origin: &Origin, virtual_host: &str) -> Result<()> {
        let has_last_place =
            || origin.socket.as_ref().is_some_and(|socket| self.cluster.node().plane.has_last_place(socket));
        ensure!(
            !(self.awaits_bindings(virtual_host) && has_last_place()),
            ConnectionForced,
            "the broker keeps its last connections for the import of a promoted mirror's bindings; try again later"
        );
        Ok(())
    }

    /// Notes that a publisher waits for bindings.
    pub(crate) fn report_waiting(&self, virtual_host: &str) {
        self.hosts.lock().waiting.insert(virtual_host.to_owned(), Instant::now());
    }

    /// Returns a finding for each virtual host in which publishers of this broker wait for bindings.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let hosts: Vec<_> = {
            let waiting = &mut self.hosts.lock().waiting;
            waiting.retain(|_, reported| reported.elapsed() < REPORT_LIFETIME);
            waiting.keys().cloned().collect()
        };
        let finding = |host: String| {
            let message = format!("AMQP publishers in vhost '{host}' wait, because {}", self.missing_bindings(&host)?);
            Some(Finding { rule: AlertRule::MirrorWaiting, group: None, message })
        };
        hosts.into_iter().filter_map(finding).collect()
    }

    /// Returns why a message without a route must not be dropped in a virtual host, if that is so.
    pub(crate) fn missing_bindings(&self, virtual_host: &str) -> Option<String> {
        if self.awaits_bindings(virtual_host)
            && let Some((mirror, queues)) = self.promoted_unbound(virtual_host).pop_first()
            && let Some(queue) = queues.first()
        {
            return Some(format!("queue {queue} of mirror {mirror} may lack its bindings; {IMPORT}, {CONFIRM}"));
        }
        let mirrors = Arc::clone(self.cluster.borrow_metadata().mirrors());
        let mut resting = mirrors.resting_queues().filter(|queue| queue.configs.share_group().is_none());
        let prefix = names::prefix(virtual_host);
        let queue = resting.find(|queue| queue.name.as_str().starts_with(&prefix))?;
        Some(format!("queue {} rests without bindings; promote its mirror, and {IMPORT}", queue.name))
    }

    /// Returns why mirrors still hold a virtual host after an import. With `skips_unbound`, none does any longer.
    pub(super) async fn mark_bound(&self, virtual_host: &str, skips_unbound: bool) -> Result<Vec<String>> {
        let last_queue_number = self.cluster.metadata().last_queue().get();
        let mut marks = Vec::new();
        let mut reasons = Vec::new();
        for (mirror, mut queues) in self.promoted_unbound(virtual_host) {
            // No file can have a generated name.
            queues.retain(|queue| !queue.as_str().contains(GENERATED));
            if skips_unbound || queues.is_empty() {
                let entry = Decoded::Bound { mirror: mirror.as_str(), last_queue_number }.in_host(virtual_host);
                marks.push((entry.named_id(), Some(entry)));
            } else {
                let queues = listed(&queues);
                reasons.push(format!("no import with --restored has had these queues of mirror {mirror}: {queues}"));
            }
        }
        self.log.write(marks).await?;
        Ok(reasons)
    }

    /// Logs why a message is nacked, at most once a minute.
    pub(crate) fn log_unbound(&self, exchange: &str, reason: &str) {
        if let Some(messages) = self.refusals.count() {
            tracing::warn!(exchange, messages, reason, "AMQP message without a route refused");
        }
    }

    fn promoted_unbound(&self, virtual_host: &str) -> BTreeMap<Name, Vec<GroupId>> {
        promoted_unbound(&self.cluster.metadata(), &self.log.topology(), virtual_host)
    }
}

/// Fails if a mirror has unbound queues. Without it, the messages that wait for them on any broker would miss them.
pub(super) fn check_bound(state: &MetadataState, topology: &Topology, mirror: &Name) -> Result<()> {
    for host in topology.hosts().chain([""]).collect::<BTreeSet<_>>() {
        if let Some(queues) = promoted_unbound(state, topology, host).get(mirror) {
            let queues = listed(queues);
            let message = format!("AMQP messages may wait for the bindings of {queues}; first {IMPORT}, {CONFIRM}");
            return Err(fault!(PreconditionFailed, "{message}"));
        }
    }
    Ok(())
}

/// Returns, by mirror, the unbound queues that may belong to a virtual host and no longer rest.
fn promoted_unbound(state: &MetadataState, topology: &Topology, virtual_host: &str) -> BTreeMap<Name, Vec<GroupId>> {
    let mut unbound = BTreeMap::<Name, Vec<GroupId>>::new();
    if state.mirrors().all().next().is_none() {
        return unbound;
    }
    let prefix = names::prefix(virtual_host);
    let marks: Vec<_> = topology.all(Kind::Bound).map(|mark| (mark, names::prefix(&mark.virtual_host))).collect();
    for queue in state.queues().filter(|queue| may_have_bindings(queue)) {
        let Some(MirroredTopic { mirror, .. }) = state.mirrors().topic(queue.topic_id) else { continue };
        let name = queue.name.as_str();
        let has_bindings = state.mirrors().get(mirror).is_some_and(|mirror| mirror.has_bindings);
        if has_bindings || !name.starts_with(&prefix) || name.ends_with(DLQ_SUFFIX) {
            continue;
        }
        // The prefixes of virtual hosts overlap, and that of `/` is empty. Without a declaration, the longest one
        // that has had an import counts.
        let holder = topology.holder(Kind::Queue, name);
        let is_skipped = marks.iter().any(|(mark, other)| {
            let is_closer = holder.is_none() && other.len() > prefix.len() && name.starts_with(other);
            let Decoded::Bound { mirror: bound, last_queue_number } = Decoded::of(mark) else { return false };
            let covers = bound == mirror.as_str() && queue.number.get() <= last_queue_number;
            covers && (is_closer || mark.is_in(virtual_host))
        });
        if !is_skipped && holder.is_none_or(|holder| holder.is_in(virtual_host) && !holder.takes_policies()) {
            unbound.entry(mirror.clone()).or_default().push(queue.name.clone());
        }
    }
    unbound
}

fn listed(queues: &[GroupId]) -> String {
    let first: Vec<_> = queues.iter().take(LISTED_MAX).map(GroupId::as_str).collect();
    match queues.len() - first.len() {
        0 => first.join(", "),
        more => format!("{}, and {more} more", first.join(", ")),
    }
}
