//! The state of the features on one broker.
//!
//! The broker builds it once, and passes each part to the tasks and calls that use it. Features import no other part
//! from here, so the signature of a function shows which state it can reach. No part holds the node.

use std::sync::Arc;

use crate::admin::replicas::healing::HealingAlert;
use crate::amqp_topology::AmqpTopology;
use crate::consumer_groups::group_lags::SharedLags;
use crate::queues::QueueTasks;
use crate::restore::RestoreService;
use crate::transactions::TransactionService;

#[derive(Clone, Debug)]
pub struct Services {
    pub queues: Arc<QueueTasks>,
    pub lags: Arc<SharedLags>,
    pub transactions: Arc<TransactionService>,
    pub restores: Arc<RestoreService>,
    pub healing: Arc<HealingAlert>,
}

impl Services {
    pub fn new(topology: Arc<dyn AmqpTopology>) -> Self {
        let queues = Arc::<QueueTasks>::default();
        Self {
            transactions: Arc::new(TransactionService::new(Arc::clone(&queues))),
            restores: Arc::new(RestoreService::new(topology)),
            lags: Arc::default(),
            healing: Arc::default(),
            queues,
        }
    }
}
