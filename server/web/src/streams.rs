//! Live streams, whatever carries them to the client.
//!
//! - `subscription`: one stream, which reads the log by itself until it has reached its feed
//! - `feed`: the one reader of a topic, which finds the streams of a record by its key
//! - `presence`, `rooms`: the subjects in each room
//! - `inbox`: the events that wait for a stream

mod feed;
pub(crate) mod inbox;
pub(crate) mod presence;
mod rooms;
pub(crate) mod subscription;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::rights::revocations::Revocations;
use crate::shares::Shares;

/// A broker allows this many streams for each connection that it allows. The same ratio limits the streams of one
/// ticket's subject.
const STREAMS_PER_CONNECTION: usize = 10;

/// What the streams of a broker share.
pub(crate) struct Streams {
    cluster: Arc<Cluster>,
    /// Locked before the state of a feed, so that no stream joins a feed that has ended.
    feeds: Mutex<Vec<Arc<feed::Feed>>>,
    pub(crate) presence: Arc<presence::Presence>,
    of_subjects: Shares,
}

impl Streams {
    pub(crate) fn start(
        cluster: Arc<Cluster>,
        connections_per_subject: usize,
        revocations: Arc<Revocations>,
    ) -> Arc<Self> {
        let of_subjects = Shares::new(STREAMS_PER_CONNECTION * connections_per_subject);
        Arc::new(Self {
            presence: presence::Presence::start(&cluster, revocations),
            cluster,
            feeds: Mutex::default(),
            of_subjects,
        })
    }
}
