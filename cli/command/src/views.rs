//! What the console and the commands of `tidelog` share: descriptions of the cluster, changes to it, and the grammar
//! of values that users type.

pub mod amqp;
pub mod brokers;
pub mod error;
pub mod groups;
pub mod health;
pub mod mirrors;
pub mod offsets;
pub mod partitions;
pub mod queues;
pub mod routes;
pub mod text;
pub mod transactions;
pub mod unix_time;
pub mod values;
