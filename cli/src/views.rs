//! What the console and the commands of `tidelog` share: descriptions of the cluster, changes to it, and the grammar
//! of values that users type.

pub(crate) mod amqp;
pub(crate) mod brokers;
pub(crate) mod error;
pub(crate) mod groups;
pub(crate) mod health;
pub(crate) mod mirrors;
pub(crate) mod offsets;
pub(crate) mod partitions;
pub(crate) mod queues;
pub(crate) mod routes;
pub(crate) mod text;
pub(crate) mod transactions;
pub(crate) mod unix_time;
pub(crate) mod values;
