//! The state that saves and restores share on one broker.

use std::fmt;
use std::sync::Arc;

use tidelog_proto::api::v1;

use super::lease::LeaseHolder;
use super::save::Receipts;
use super::source::SourceCache;
use crate::amqp_topology::AmqpTopology;
use crate::replicas::append::unavailable;

/// By default, it can neither save nor restore the topology of AMQP.
#[derive(Default)]
pub struct RestoreService {
    lease: LeaseHolder,
    pub(super) receipts: Receipts,
    pub(super) sources: SourceCache,
    topology: Option<Arc<dyn AmqpTopology>>,
}

impl RestoreService {
    pub fn new(topology: Arc<dyn AmqpTopology>) -> Self {
        Self { topology: Some(topology), ..Self::default() }
    }

    /// Returns the lease, which every write to the store must check.
    pub(crate) const fn lease(&self) -> &LeaseHolder {
        &self.lease
    }

    pub(super) fn topology(&self) -> Result<Arc<dyn AmqpTopology>, v1::Error> {
        self.topology.clone().ok_or_else(|| unavailable("this broker has no AMQP listener"))
    }
}

impl fmt::Debug for RestoreService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestoreService").finish_non_exhaustive()
    }
}
