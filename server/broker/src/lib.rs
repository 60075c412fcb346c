//! The core of a broker. It knows no network protocol: it takes an [`access::Access`] and messages of the API, and fails
//! with a [`reply_error::CallError`].
//!
//! Layers, each of which imports only from those below:
//!
//! ```text
//! lifecycle, gauges, metadata_calls      start and stop; what concerns all features
//! services                               the state of all features, which the broker passes to its users
//! mirrors                                what a mirror changes in this cluster
//! admin, security, schedules             the calls of administrators; tasks at fixed times
//! tier, restore                          uploads to the object store, and restores from it
//! transactions                           ends transactions in partitions, groups and queues
//! consumer_groups, queues                features, which own their state
//! cluster, replicas                      the metadata, and the replicas that it assigns to this broker
//! produce, fetch                         sessions that write and read records
//! participation                          how a partition joins a transaction
//! data_plane, connections, remote        what sessions share; listeners; calls to other brokers
//! access, partitions                     what callers may do; the table of partitions
//! cold                                   reads from the object store
//! config, metrics, trace, reply_error
//! ```
//!
//! This crate is internal. Programs use `tidelog-server`, whose paths are stable.

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

pub mod access;
pub mod admin;
pub mod alert_book;
pub mod amqp_topology;
mod blocking_pool;
pub mod clock;
pub mod cluster;
pub mod cold;
pub mod config;
pub mod connections;
pub mod consumer_groups;
pub mod data_plane;
pub mod fetch;
pub mod finding;
pub mod gauges;
pub mod lifecycle;
pub mod limits;
pub mod metadata_calls;
pub mod metrics;
pub mod mirrors;
pub mod offline;
pub mod open_files;
pub mod participation;
pub mod partitions;
pub mod platform;
pub mod produce;
pub mod queue_manager;
pub mod queues;
pub mod remote;
pub mod removal;
pub mod replicas;
pub mod reply_error;
pub mod restore;
pub mod schedules;
pub mod security;
pub mod services;
#[cfg(test)]
mod testing;
pub mod tier;
pub mod trace;
pub mod transactions;
