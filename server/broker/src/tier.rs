//! Tiered storage: leaders upload sealed segments, brokers keep a tail, and objects end with their records.
//!
//! The list of objects is replicated state of each partition, so brokers start and take records without the store.
//! `cold` reads the objects.
//!
//! - `rounds`: runs a round for each led partition that has work
//! - `leader`: what one leader of a partition knows and does: it uploads, publishes the manifest, and deletes
//! - `uplink`: the memory and the rate that all uploads of a broker share
//! - `plan`, `export`: which entries are due, and their objects
//! - `tail`: seals segments, and deletes uploaded ones from the brokers
//! - `grace`: keeps the objects of a topic whose retention was shortened
//! - `purge`: deletes the objects of deleted topics
//! - `store_id`: checks and reports which store this broker has
//! - `outages`: remembers when that store has failed
//! - `monitor`: faults, alerts and gauges

mod export;
pub(crate) mod grace;
mod leader;
pub mod monitor;
pub(crate) mod outages;
mod plan;
mod purge;
mod rounds;
pub(crate) mod store_id;
pub(crate) mod tail;
mod uplink;

use std::sync::Arc;

use crate::replicas::Node;
use crate::restore::RestoreService;

/// Runs all work of tiered storage. None of it waits for another, because the store may hang.
pub(crate) async fn run(node: Arc<Node>, restores: Arc<RestoreService>) {
    let writers = async {
        node.plane.cold.bucket.writable().await;
        tokio::join!(rounds::run(&node, restores.lease()), purge::run(&node, restores.lease()));
    };
    tokio::join!(store_id::run(&node), writers, tail::run(&node), grace::run(&node), monitor::run(&node));
}
