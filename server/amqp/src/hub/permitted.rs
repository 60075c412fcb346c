//! The proofs of authorization that a connection needs to change the topology.
//!
//! The methods that write without a proof are visible only inside `hub`.

use tidelog_broker::access::permission::{AlterGroup, AlterTopic, ReadTopic, WriteTopic};
use tidelog_broker::access::permit::Permit;

use crate::topology::entry::Declared;
use crate::wire::fault::Result;

/// The result of a channel's `may_create`. Which permits a new queue needs depends on its arguments.
pub(crate) struct MayCreate;

/// Proves that the caller may alter the target of a binding, read its source, and write to its target.
pub(crate) type MayBind = (MayAlter, Permit<ReadTopic>, Permit<WriteTopic>);

/// Authorizes the first use of a native queue. That use takes the queue from all other virtual hosts.
pub(crate) type MayClaim<'a> = &'a (dyn Fn(&Declared) -> Result<()> + Sync);

/// Proves that the caller may change the bindings to a queue or an exchange.
pub(crate) struct MayAlter(());

impl From<Permit<AlterGroup>> for MayAlter {
    fn from(_: Permit<AlterGroup>) -> Self {
        Self(())
    }
}

impl From<Permit<AlterTopic>> for MayAlter {
    fn from(_: Permit<AlterTopic>) -> Self {
        Self(())
    }
}
