//! A cluster with its faults, and the view that the clients have of it. A run with a mirror has two.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tidelog_client::{BrokerId, Client};
use tidelog_prove::{Clients, Recorder, until};
use tokio::sync::watch;
use tokio::time::sleep;
use turmoil::Sim;

use crate::cluster::{AnyError, Cluster, FOUNDERS};
use crate::faults::{Faults, Replacements};
use crate::network;

/// Schedules faults from now on, the first of which deposes the given leader.
pub(crate) type Schedule = fn(u32, &Cluster, Replacements, Rng) -> Faults;

/// A cluster and its faults.
pub(crate) struct Site {
    pub(crate) cluster: Cluster,
    replacements: Replacements,
    /// The leader with which the faults start, once the clients have named it.
    victim: Rc<Cell<Option<u32>>>,
    /// `None` until the faults are scheduled.
    faults: Option<Faults>,
    random: Rng,
}

/// What the clients have of a site.
pub(crate) struct Connected {
    pub(crate) clients: Clients,
    pub(crate) addresses: Vec<String>,
    /// Starts the faults once it is set to a broker that is a leader.
    pub(crate) victim: Rc<Cell<Option<u32>>>,
}

impl Site {
    /// Returns a site whose faults are drawn from `random`.
    pub(crate) fn new(cluster: Cluster, random: Rng) -> Self {
        Self { cluster, replacements: Replacements::default(), victim: Rc::default(), faults: None, random }
    }

    /// Schedules the faults from `begin` on, without waiting for the clients to name a victim.
    pub(crate) fn schedule_at(&mut self, begin: Duration) {
        self.faults = Some(Faults::new(begin, &self.cluster, self.replacements.clone(), self.random.clone()));
    }

    /// Connects to the cluster, and starts to replace brokers that lose their disks.
    pub(crate) fn connect(
        &self,
        recorder: Arc<Recorder>,
        over: watch::Receiver<bool>,
    ) -> impl Future<Output = Result<Connected, AnyError>> + use<> {
        let addresses = self.cluster.addresses();
        let replacements = self.replacements.clone();
        let victim = Rc::clone(&self.victim);
        async move {
            let client = Client::builder(addresses.join(",")).connect_by(network::connect).connect().await?;
            let pause = Duration::from_millis(fastrand::u64(20..400));
            tokio::spawn(replace(client.clone(), replacements));
            Ok(Connected { clients: Clients { recorder, client, connect: None, pause, over }, addresses, victim })
        }
    }

    /// Ends and starts the faults that are due. If the clients have named a victim, `schedule` plans the faults first.
    pub(crate) fn act(&mut self, sim: &mut Sim<'_>, schedule: Schedule, recorder: &Recorder) {
        if let Some(leader) = self.victim.take() {
            self.faults = Some(schedule(leader, &self.cluster, self.replacements.clone(), self.random.clone()));
        }
        if let Some(faults) = &mut self.faults {
            faults.act(sim, &self.cluster, recorder);
        }
    }

    /// Returns when the last fault ended; `None` while faults are active or still to come.
    pub(crate) fn over_since(&self) -> Option<Duration> {
        self.faults.as_ref()?.over_since()
    }
}

impl Connected {
    /// Waits until the first brokers have joined. A topic of an earlier time could lose its only replica to a fault.
    pub(crate) async fn wait_for_founders(&self) {
        let admin = self.clients.client.admin();
        let voters = async || admin.describe_cluster().await.map_or(0, |cluster| cluster.voters.len());
        until("the founders have joined", async || (voters().await >= FOUNDERS as usize).then_some(())).await;
    }

    /// Starts the faults. The first one deposes the leader of the topic's first partition.
    pub(crate) async fn start_faults(&self, topic: &str) {
        let admin = self.clients.client.admin();
        let leader = async || admin.describe_topic(topic).await.ok()?.partitions.first()?.leader;
        self.victim.set(Some(until("a partition has a leader", leader).await.get()));
    }

    /// Waits until the faults of all sites are over.
    pub(crate) async fn wait_until_over(&self) {
        self.clients.over.clone().wait_for(|is_over| *is_over).await.expect("the simulation outlasts its clients");
    }
}

/// Asks the cluster to replace each broker that has lost its disk, so that the broker may rejoin with an empty one.
async fn replace(client: Client, replacements: Replacements) {
    loop {
        if let Some(id) = replacements.next()
            && client.admin().replace_broker(BrokerId::new(id)).await.is_ok()
        {
            replacements.note_done(id);
        }
        sleep(Duration::from_millis(100)).await;
    }
}
