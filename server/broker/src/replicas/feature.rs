//! The interface by which a feature takes part in the life of replicas.

use std::any::Any;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use tidelog_log::LogConfig;
use tidelog_proto::ids::Offset;
use tidelog_raft::{Group, Hold, RunningTime};

use super::Node;

/// State of a feature that lives as long as a replica is open.
pub(crate) type Attachment = Box<dyn Any + Send + Sync>;

/// A feature on top of replicas. It must not hold the node, which holds it.
pub(crate) trait Feature: fmt::Debug + Send + Sync {
    /// Returns the work that a partition needs before it accepts records, if a forced recovery may have shortened it.
    /// The partition stays closed until that work succeeds.
    fn recover<'a>(&self, _: &'a Node, _: &'a Group) -> Option<BoxFuture<'a, io::Result<()>>> {
        None
    }

    /// Returns the state for a replica that has just been opened, if it needs any.
    fn attach(&self, _: &Node, _: &Group) -> Option<Attachment> {
        None
    }

    /// Returns what retention must keep of a replica. The last argument is the time; without it, no hold may end.
    fn hold<'a>(
        &'a self,
        _: &'a Node,
        _: &'a Group,
        _: &'a LogConfig,
        _: Option<&'a RunningTime>,
    ) -> Option<BoxFuture<'a, Hold>> {
        None
    }

    /// Returns the first offset of a replica that compaction must leave alone.
    fn uncompacted_from(&self, _: &Node, _: &Group) -> Option<Offset> {
        None
    }

    /// Returns the work that follows each run of retention. It is dropped if it takes too long.
    fn maintain<'a>(&'a self, _: &'a Node) -> Option<BoxFuture<'a, ()>> {
        None
    }
}
