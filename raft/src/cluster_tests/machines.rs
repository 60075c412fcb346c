//! Test fixtures: brokers that each have their own directory and port, and the replicas that run on them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use tempfile::TempDir;
use tidelog_log::environment::{Environment, RealEnvironment};
use tidelog_log::storage::Durability;
use tidelog_log::{LogConfig, LogIdentity};
use tidelog_proto::batch::{ProducerStamp, RecordBatch};
use tidelog_proto::group::GroupId;
use tidelog_proto::ids::{BrokerId, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, TopicId};
use tidelog_state::ReplicaId;
use tidelog_state::coordinator::{CommittedOffset, CoordinatorCommand, GroupChange};
use tidelog_state::metadata::{Address, ClusterId};
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};
use tonic::transport::Server;

use crate::GroupKind;
use crate::host::{Host, HostConfig};
use crate::metadata_group::MetadataGroup;
use crate::partition::group::Group;
use crate::partition::group_tests::{append, batch, log_for_tests};
use crate::replica::Bootstrap;
use crate::replica::reconfiguration::Reconfiguration;
use crate::replicated_log::{AppendedBatch, ProduceError, ReplicatedLog};

/// The timeout for waits in these tests. It is generous, so that a busy machine does not fail them.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) const GROUP: LogIdentity = LogIdentity { topic_id: TopicId::new([5; 16]), partition: PartitionId::new(0) };

/// A test broker with its directory and port. It runs on its own runtime, so dropping it stops all its tasks at once.
pub(crate) struct Broker {
    pub(crate) host: Host,
    runtime: Option<Runtime>,
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// The directories and addresses of all brokers, running or stopped.
pub(crate) struct Machines {
    pub(crate) dir: TempDir,
    pub(crate) addresses: BTreeMap<BrokerId, Address>,
    /// Sockets that are bound but do not listen. They keep other tests from the port of a broker that is down. Only
    /// Linux lets the broker bind the port as well.
    _reserved: Vec<TcpSocket>,
}

fn bound(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address).map(|()| socket)
}

impl Machines {
    pub(crate) fn new(count: u32) -> Self {
        log_for_tests();
        let (mut addresses, mut reserved) = (BTreeMap::new(), Vec::new());
        for id in 1..=count {
            let socket = bound(([127, 0, 0, 1], 0).into()).expect("a port");
            let address = socket.local_addr().expect("it is bound").to_string();
            addresses.insert(BrokerId::new(id), Address::new(address).expect("an address"));
            reserved.push(socket);
        }
        reserved.retain(|_| cfg!(target_os = "linux"));
        Self { dir: tempfile::tempdir().expect("a directory"), addresses, _reserved: reserved }
    }

    /// Starts a broker. It joins the cluster `cluster_id`, or creates a new cluster if that is `None`.
    pub(crate) fn start(&self, id: u32, cluster_id: Option<ClusterId>) -> Broker {
        self.start_on(Arc::new(RealEnvironment::new()), id, cluster_id)
    }

    pub(crate) fn start_on(&self, disk: Arc<dyn Environment>, id: u32, cluster_id: Option<ClusterId>) -> Broker {
        self.start_with(
            disk,
            id,
            HostConfig { cluster_id, known_brokers: self.addresses.clone(), ..HostConfig::default() },
        )
    }

    pub(crate) fn start_with(&self, disk: Arc<dyn Environment>, id: u32, config: HostConfig) -> Broker {
        self.start_in(&id.to_string(), disk, id, config)
    }

    /// Starts a broker that has lost its disk. It gets a new path, because its former threads may still write files.
    pub(crate) fn start_empty(&self, id: u32, cluster_id: Option<ClusterId>) -> Broker {
        let config = HostConfig { cluster_id, known_brokers: self.addresses.clone(), ..HostConfig::default() };
        self.start_in(&format!("{id}-empty"), Arc::new(RealEnvironment::new()), id, config)
    }

    fn start_in(&self, folder: &str, disk: Arc<dyn Environment>, id: u32, config: HostConfig) -> Broker {
        let broker_id = BrokerId::new(id);
        let dir = self.dir.path().join(folder);
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("threads");
        let _in_runtime = runtime.enter();
        let host = Host::open(disk, &dir, broker_id, config).expect("it opens");
        let address = self.addresses[&broker_id].as_str().to_owned();
        let address = address.parse().expect("an address");
        let bind = || bound(address)?.listen(64);
        // Retry the bind: the broker's previous threads may not have closed their listener yet.
        let tries =
            std::iter::repeat_with(|| bind().inspect_err(|_| std::thread::park_timeout(Duration::from_millis(10))));
        let listener = tries.take(1000).find_map(Result::ok).expect("its own port");
        let incoming = stream::unfold(listener, |listener| async move {
            let accepted = listener.accept().await.map(|(stream, _)| stream);
            accepted.iter().for_each(|stream| stream.set_nodelay(true).expect("an option"));
            Some((accepted, listener))
        });
        let service = host.peers().service().into_server();
        tokio::spawn(async move {
            Server::builder().add_service(service).serve_with_incoming(incoming).await.expect("it serves");
        });
        Broker { host, runtime: Some(runtime) }
    }

    pub(crate) fn start_all(&self) -> Vec<Broker> {
        let first = self.start(1, None);
        let cluster = first.host.me().identity.cluster_id;
        let mut brokers = vec![first];
        for id in self.addresses.keys().skip(1) {
            brokers.push(self.start(id.get(), Some(cluster)));
        }
        brokers
    }
}

impl Broker {
    pub(crate) fn id(&self) -> BrokerId {
        self.host.me().identity.broker_id
    }

    pub(crate) async fn open(&self, initial_voters: &BTreeSet<ReplicaId>) -> Group {
        self.open_kind(initial_voters, GroupKind::Records).await
    }

    pub(crate) async fn open_kind(&self, initial_voters: &BTreeSet<ReplicaId>, kind: GroupKind) -> Group {
        let is_preferred = initial_voters.first().is_some_and(|first| first.broker() == self.id());
        let founding = if initial_voters.is_empty() {
            Bootstrap::Learner
        } else {
            Bootstrap::Member { initial_voters: initial_voters.clone(), is_preferred }
        };
        let config = LogConfig { segment_bytes: 4096, ..LogConfig::default() };
        self.within(self.host.open_group(GROUP, 1, founding, config, Durability::Synced, kind)).await.expect("it opens")
    }

    pub(crate) async fn open_metadata(&self) -> MetadataGroup {
        self.within(self.host.open_metadata()).await.expect("it opens")
    }

    /// Runs work on the broker's own runtime.
    pub(crate) async fn within<T>(&self, work: impl Future<Output = T>) -> T {
        let runtime = self.runtime.as_ref().expect("it runs");
        let mut work = std::pin::pin!(work);
        std::future::poll_fn(|context| {
            let _in_runtime = runtime.enter();
            work.as_mut().poll(context)
        })
        .await
    }
}

pub(crate) fn replicas(brokers: impl IntoIterator<Item = u32>) -> BTreeSet<ReplicaId> {
    brokers.into_iter().map(|id| ReplicaId::new(BrokerId::new(id), 1)).collect()
}

pub(crate) fn sequenced(sequence: u32, value: &str) -> RecordBatch {
    let base_sequence = Some(Sequence::new(sequence));
    batch(&[value], Some(ProducerStamp { id: ProducerId::new(3), epoch: ProducerEpoch::new(0), base_sequence }))
}

/// Starts three brokers, each with a replica of the same partition.
pub(crate) async fn three_replicas() -> (Machines, Vec<Broker>, [Group; 3]) {
    let machines = Machines::new(3);
    let brokers = machines.start_all();
    let groups = open_on(&brokers).await;
    (machines, brokers, groups)
}

/// Opens a replica of the same partition on each of three brokers.
pub(crate) async fn open_on(brokers: &[Broker]) -> [Group; 3] {
    let initial_voters = replicas(1..=3);
    [
        brokers[0].open(&initial_voters).await,
        brokers[1].open(&initial_voters).await,
        brokers[2].open(&initial_voters).await,
    ]
}

/// Drops all messages between the first broker and the others.
pub(crate) fn isolate_first(brokers: &[Broker]) {
    let (first, others) = (&brokers[0], &brokers[1..]);
    first.host.peers().set_cuts(others.iter().map(Broker::id).collect());
    others.iter().for_each(|other| other.host.peers().set_cuts(BTreeSet::from([first.id()])));
}

/// Delivers all messages again.
pub(crate) fn reconnect(brokers: &[Broker]) {
    brokers.iter().for_each(|broker| broker.host.peers().set_cuts(BTreeSet::new()));
}

/// Polls until `attempt` returns a value. Fails the test if that takes too long.
pub(crate) async fn poll<T>(expected: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    let polled = async {
        loop {
            if let Some(value) = attempt().await {
                return value;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, polled).await.unwrap_or_else(|_| panic!("timeout, expected: {expected}"))
}

/// Polls until `is_done` returns `true`. Fails the test if that takes too long.
pub(crate) async fn until(expected: &str, mut is_done: impl AsyncFnMut() -> bool) {
    poll(expected, async || is_done().await.then_some(())).await;
}

/// Appends through whichever replica is the leader, and retries until one accepts the batch.
pub(crate) async fn append_somewhere<'a>(
    groups: impl IntoIterator<Item = &'a Group> + Clone,
    sequence: u32,
    value: &str,
) -> AppendedBatch {
    let attempt = async || {
        for group in groups.clone() {
            match append(group, sequenced(sequence, value)).await {
                Ok(appended) => return Some(appended),
                Err(ProduceError::NotLeader(_) | ProduceError::Behind | ProduceError::Stopped) => {}
                Err(error) => panic!("{error}"),
            }
        }
        None
    };
    poll("a replica leads", attempt).await
}

/// Appends one 300-byte batch per sequence number. About a dozen such batches fill a segment.
pub(crate) async fn fill<'a>(groups: impl IntoIterator<Item = &'a Group> + Clone, sequences: Range<u32>) {
    for sequence in sequences {
        append_somewhere(groups.clone(), sequence, &format!("{sequence:0>300}")).await;
    }
}

pub(crate) async fn reaches(group: &Group, high_watermark: u64) {
    let reached = async { group.high_watermark().wait_for(|now| *now >= Offset::new(high_watermark)).await.map(drop) };
    timeout(PATIENCE, reached).await.expect("it catches up").expect("it runs");
}

pub(crate) async fn leader<'a>(groups: impl IntoIterator<Item = &'a Group> + Clone) -> &'a Group {
    let serving = async || groups.clone().into_iter().find(|group| group.leadership().borrow().is_serving);
    poll("a replica leads", serving).await
}

/// Changes the members of a group to `wanted`. Returns the replica that completed the change as leader.
pub(crate) async fn move_to<'a>(groups: &'a [Group], wanted: &[ReplicaId], joining: &[ReplicaId]) -> &'a Group {
    let attempt = async || {
        for group in groups {
            if group.move_to(wanted, joining).await == Ok(Reconfiguration::Done) {
                return Some(group);
            }
        }
        None
    };
    poll("the members change", attempt).await
}

/// Commits a consumer offset for `partition` through whichever coordinator replica is the leader.
pub(crate) async fn commit_somewhere(groups: &[Group], partition: u32, metadata: &str) {
    let (offset, metadata) = (Offset::new(1), metadata.to_owned());
    let committed = CommittedOffset { offset, leader_epoch: None, metadata, time_ms: 0 };
    let partition = LogIdentity { partition: PartitionId::new(partition), ..GROUP };
    let change = GroupChange::Commit { by: None, offsets: BTreeMap::from([(partition, committed)]) };
    let command = CoordinatorCommand { group_id: readers(), change };
    let attempt = async || {
        for coordinator in groups.iter().filter_map(Group::coordinator) {
            if coordinator.change(&command).await.is_ok() {
                return true;
            }
        }
        false
    };
    until("a replica takes the commit", attempt).await;
}

/// Waits until a coordinator replica holds committed offsets for the given number of partitions.
pub(crate) async fn knows(group: &Group, partitions: usize) {
    let coordinator = group.coordinator().expect("it stores consumer groups");
    let count = || coordinator.look(|state| state.group(&readers()).map_or(0, |group| group.offsets().len()));
    until("it gets the commits", async || count() >= partitions).await;
}

fn readers() -> GroupId {
    GroupId::new("readers").expect("a name")
}

/// Returns the frames of a log for comparison between replicas. Overwrites the commit lag field of each frame with a
/// fixed value, because that field legitimately differs between replicas.
pub(crate) fn frames(group: &Group) -> Vec<tidelog_proto::frame::Frame> {
    let reader = group.reader();
    let frames = reader.read_entries(reader.raft_start(), reader.end_index(), u64::MAX).expect("it can be read");
    frames.into_iter().map(|frame| frame.with_commit_lag(GROUP.seed(), 1)).collect()
}
