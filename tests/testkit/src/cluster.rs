//! A cluster of broker processes, for tests with faults and for benchmarks.

use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::{io, panic, thread};

use crate::broker::{Broker, Program};

/// Brokers that join each other. Dropping the cluster kills them.
///
/// The methods take a broker's ID. The cluster is also a slice of its brokers, which have the faults as methods.
#[derive(Debug)]
pub struct Cluster {
    brokers: Vec<Broker>,
    /// Whether this value has started a broker. From then on, a broker without data has lost it, and must not form a
    /// second cluster.
    has_started: bool,
}

impl Cluster {
    /// Prepares a broker for each address, and starts none. IDs count from 1, and name the data directories in `dir`.
    #[must_use]
    pub fn new(program: &Program, dir: &Path, addresses: &[impl AsRef<str>]) -> Self {
        let numbered = (1..).zip(addresses);
        numbered.map(|(id, address)| Broker::new(program, id, &dir.join(id.to_string()), address.as_ref())).collect()
    }

    /// Returns a broker.
    ///
    /// # Panics
    /// If no broker has this ID.
    #[must_use]
    pub fn broker(&self, id: u32) -> &Broker {
        &self.brokers[self.index_of(id)]
    }

    /// Returns a broker.
    ///
    /// # Panics
    /// If no broker has this ID.
    pub fn broker_mut(&mut self, id: u32) -> &mut Broker {
        let index = self.index_of(id);
        &mut self.brokers[index]
    }

    /// Returns the comma-separated addresses of all brokers, for clients.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        self.iter().map(Broker::address).collect::<Vec<_>>().join(",")
    }

    /// Like [`Cluster::bootstrap`], with the spare addresses, for clients that must outlast a change of addresses.
    #[must_use]
    pub fn bootstrap_with_spares(&self) -> String {
        self.iter().flat_map(Broker::addresses).collect::<Vec<_>>().join(",")
    }

    /// Calls [`Broker::set_configs`] for all brokers.
    pub fn set_configs(&mut self, configs: &str) {
        self.iter_mut().for_each(|broker| broker.set_configs(configs));
    }

    /// Forms a new cluster: starts one broker after the other, and lets each join the first.
    ///
    /// # Errors
    /// If a broker does not become ready.
    pub fn form(&mut self) -> io::Result<()> {
        self.has_started = true;
        let Some((first, others)) = self.brokers.split_first_mut() else { return Ok(()) };
        first.start()?;
        for broker in others {
            broker.set_join(first.address());
            broker.start()?;
        }
        Ok(())
    }

    /// Starts a broker, and waits until it is ready. It joins the others, unless it is the first of a new cluster.
    ///
    /// # Errors
    /// If the broker does not become ready.
    pub fn start(&mut self, id: u32) -> io::Result<()> {
        self.joining(id).start()
    }

    /// Like [`Cluster::start`], but does not wait.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn spawn(&mut self, id: u32) -> io::Result<()> {
        self.joining(id).spawn()
    }

    /// Calls [`Cluster::start`] for all brokers at once, because after a restart none becomes ready alone.
    ///
    /// # Errors
    /// If a broker does not become ready.
    pub fn start_all(&mut self) -> io::Result<()> {
        for id in self.ids() {
            self.joining(id);
        }
        thread::scope(|scope| {
            let starts: Vec<_> = self.iter_mut().map(|broker| scope.spawn(|| broker.start())).collect();
            starts.into_iter().try_for_each(|start| start.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
        })
    }

    /// Calls [`Cluster::spawn`] for all brokers.
    ///
    /// # Errors
    /// If the program cannot be run.
    pub fn spawn_all(&mut self) -> io::Result<()> {
        self.ids().into_iter().try_for_each(|id| self.spawn(id))
    }

    /// Kills all brokers that run.
    pub fn kill_all(&mut self) {
        self.iter_mut().for_each(Broker::kill);
    }

    /// Shuts one broker after the other down cleanly.
    ///
    /// # Errors
    /// If a broker does not run, or does not exit cleanly.
    pub fn stop(mut self) -> io::Result<()> {
        self.iter_mut().try_for_each(Broker::stop)
    }

    /// Returns the ID of a broker for which [`Broker::has_exited`] holds.
    pub fn exited(&mut self) -> Option<u32> {
        self.iter_mut().find_map(|broker| broker.has_exited().then_some(broker.id()))
    }

    /// Adds a broker at the end of the slice, without starting it.
    pub fn add(&mut self, broker: Broker) {
        self.brokers.push(broker);
    }

    /// Removes a broker. The last one takes its place in the slice.
    ///
    /// # Panics
    /// If no broker has this ID.
    pub fn remove(&mut self, id: u32) -> Broker {
        self.brokers.swap_remove(self.index_of(id))
    }

    /// Tells a broker which others to join at its next start, and returns it.
    fn joining(&mut self, id: u32) -> &mut Broker {
        let is_founder = !self.has_started && self.index_of(id) == 0 && !self.broker(id).data_dir().exists();
        self.has_started = true;

        let others: Vec<&str> = self.iter().filter(|other| other.id() != id).map(Broker::address).collect();
        let join = if is_founder { String::new() } else { others.join(",") };
        let broker = self.broker_mut(id);
        broker.set_join(&join);
        broker
    }

    fn ids(&self) -> Vec<u32> {
        self.iter().map(Broker::id).collect()
    }

    fn index_of(&self, id: u32) -> usize {
        self.iter().position(|broker| broker.id() == id).unwrap_or_else(|| panic!("the cluster has no broker {id}"))
    }
}

impl FromIterator<Broker> for Cluster {
    fn from_iter<I: IntoIterator<Item = Broker>>(brokers: I) -> Self {
        Self { brokers: brokers.into_iter().collect(), has_started: false }
    }
}

impl Deref for Cluster {
    type Target = [Broker];

    fn deref(&self) -> &[Broker] {
        &self.brokers
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut [Broker] {
        &mut self.brokers
    }
}
