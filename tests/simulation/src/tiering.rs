//! Tiers all topics of a run, and compares the state of their leaders with the store.
//!
//! No run has enough objects for a list, so each row names an object.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::try_join_all;
use tidelog_checker::Status;
use tidelog_client::Client;
use tidelog_log::LogIdentity;
use tidelog_proto::ids::{LeaderEpoch, Offset};
use tidelog_prove::{persist, until};
use tidelog_raft::ReplicatedLog as _;
use tidelog_raft::metadata::Home;
use tidelog_raft::tier::{ObjectName, TierState};
use tidelog_server::Broker;
use tokio::time::sleep;

use crate::store::{Counts, FailingStore};

/// The pause between two looks at a broker.
const INTERVAL: Duration = Duration::from_millis(100);

/// An epoch that no run reaches. It stands for the successor of a leader that does not know of it yet.
const LATER_EPOCH: LeaderEpoch = LeaderEpoch::new(1_000_000);

/// The store of a run, and what the leaders know of it.
pub(crate) struct Tiering {
    pub(crate) store: Arc<FailingStore>,
    tail_bytes: &'static str,
    /// How often a broker has completed its start, and so has reported its store.
    starts: Cell<u32>,
    views: RefCell<BTreeMap<LogIdentity, View>>,
}

/// A partition, as its leader has it.
#[derive(Clone, PartialEq, Eq)]
struct View {
    topic: String,
    object_folder: String,
    manifest_folder: String,
    epoch: LeaderEpoch,
    state: Arc<TierState>,
    local_start: Offset,
    high_watermark: Offset,
}

impl Tiering {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let tail_bytes = if random.u8(..4) == 0 { "2048" } else { "0" };
        Self { store: Arc::new(FailingStore::new(random)), tail_bytes, starts: Cell::new(0), views: RefCell::default() }
    }

    /// Returns the configs of each broker. The store takes the place of the directory.
    pub(crate) fn configs(&self) -> [(&'static str, &'static str); 5] {
        [
            ("tier_url", "/store"),
            ("tier_save_interval_ms", "1000"),
            ("topic.tiered", "true"),
            ("topic.segment_ms", "2000"),
            ("topic.local_retention_bytes", self.tail_bytes),
        ]
    }

    /// Waits until this many brokers accept tiered topics.
    pub(crate) async fn wait_for_brokers(&self, count: u32) {
        until("the brokers have started", async || (self.starts.get() >= count).then_some(())).await;
    }

    /// Checks the partitions that a broker leads, again and again. Returns the first violation.
    pub(crate) async fn watch(&self, broker: &Broker) -> String {
        self.starts.set(self.starts.get() + 1);
        loop {
            sleep(INTERVAL).await;
            for (identity, view) in led_partitions(broker) {
                let mut views = self.views.borrow_mut();
                if views.get(&identity).is_some_and(|known| known.epoch > view.epoch || *known == view) {
                    continue;
                }
                if let Some(offset) = view.first_lost_offset(&self.store) {
                    let name = format!("{}/{}", view.topic, identity.partition);
                    return format!("offset {offset} of {name} is neither local nor in an object: {:?}", view.state);
                }
                views.insert(identity, view);
            }
        }
    }

    /// Has each partition swept, and waits until the store equals its state. Call it after all faults have healed.
    pub(crate) async fn settle(&self, client: &Client) -> Result<(), String> {
        until("no write is in flight", async || (!self.store.has_late_writes()).then_some(())).await;
        let views = self.views.borrow().clone();
        let written = views.into_iter().filter(|(_, view)| view.high_watermark > Offset::ZERO);
        try_join_all(written.map(|(identity, view)| self.sweep(client, identity, view))).await.map(drop)
    }

    /// Prints what the store has done. A run proves nothing without uploads, cold reads and faults.
    pub(crate) fn judge(&self, status: Status) -> Status {
        let Counts { uploads, cold_reads, disturbed } = self.store.counts();
        println!("store: {uploads} uploads, {cold_reads} cold reads, {disturbed} failed or stalled requests");
        if status == Status::Valid && [uploads, cold_reads, disturbed].contains(&0) {
            println!("proves nothing: the store was not written, not read or not disturbed");
            return Status::Unknown;
        }
        status
    }

    /// Plants an object that a sweep must delete and one that it must spare. Then elects a new leader, which sweeps.
    async fn sweep(&self, client: &Client, identity: LogIdentity, view: View) -> Result<(), String> {
        let partition = identity.partition.get();
        let what = format!("the sweep of {}/{partition}", view.topic);
        let orphan =
            ObjectName { end_offset: view.high_watermark, recovery: view.state.recovery, epoch: view.epoch, random: 0 };
        let spared = ObjectName { epoch: LATER_EPOCH, ..orphan };
        for name in [orphan, spared] {
            self.store.plant(&format!("{}/{name}", view.object_folder));
        }
        let admin = client.admin();
        persist(&what, || admin.transfer_leadership(&view.topic, partition, None)).await?;
        persist(&what, || ready(self.views.borrow()[&identity].compare(&self.store, spared))).await?;
        if !self.store.names(&view.object_folder).contains(&spared.to_string()) {
            return Err(format!("{what} has deleted an object of a later leader"));
        }
        Ok(())
    }
}

impl View {
    /// Returns the first offset from the log start on that is neither local nor in a listed object that exists.
    fn first_lost_offset(&self, store: &FailingStore) -> Option<Offset> {
        // The leader may be deposed, and its successor may have applied retention.
        let published = store.newest_manifest(&self.manifest_folder).map(|manifest| manifest.state.log_start);
        let mut next = self.state.log_start.max(published.unwrap_or_default());
        let stored = store.names(&self.object_folder);
        for row in &self.state.rows {
            if !self.state.is_copy && row.span.start.offset <= next && stored.contains(&row.name.to_string()) {
                next = next.max(row.span.end.offset);
            }
        }
        (next < self.local_start).then_some(next)
    }

    /// Checks that all records are uploaded, and that the manifest and the objects but `spared` equal the state.
    fn compare(&self, store: &FailingStore, spared: ObjectName) -> Result<(), String> {
        if self.state.covered_end() < self.high_watermark {
            return Err(format!("uploads have stopped at {} of {}", self.state.covered_end(), self.high_watermark));
        }
        let manifest = store.newest_manifest(&self.manifest_folder).ok_or("there is no manifest")?;
        if manifest.state != *self.state {
            return Err(format!("the manifest has {:?}, and the leader {:?}", manifest.state, self.state));
        }
        let named: BTreeSet<String> = self.state.rows.iter().map(|row| row.name.to_string()).collect();
        let mut stored = store.names(&self.object_folder);
        stored.remove(&spared.to_string());
        if stored != named {
            return Err(format!(
                "only in the store: {:?}; only in the state: {:?}",
                &stored - &named,
                &named - &stored
            ));
        }
        Ok(())
    }
}

/// Returns the tiered partitions that a broker leads.
fn led_partitions(broker: &Broker) -> BTreeMap<LogIdentity, View> {
    let node = broker.node();
    let metadata = node.metadata.state().borrow().clone();
    let partitions = node.partitions().clone();
    let mut views = BTreeMap::new();
    for (identity, open) in partitions {
        let leadership = *open.group.leadership().borrow();
        let Some(topic) = metadata.topic(identity.topic_id) else { continue };
        if !leadership.is_serving || !topic.configs.is_tiered() {
            continue;
        }
        let home = Home { cluster_id: node.host.me().identity.cluster_id, topic_id: identity.topic_id };
        let view = View {
            topic: topic.name.as_str().to_owned(),
            object_folder: home.objects(identity.partition),
            manifest_folder: home.manifests(identity.partition),
            epoch: leadership.epoch,
            state: open.group.tier_state(),
            local_start: open.group.reader().log_start_offset(),
            high_watermark: *open.group.high_watermark().borrow(),
        };
        views.insert(identity, view);
    }
    views
}
