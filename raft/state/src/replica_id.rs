//! The identity of a replica in its Raft group.

use std::fmt;

use tidelog_proto::ids::BrokerId;

/// Identifies a replica of a Raft group by its broker and an incarnation number. The number distinguishes the replica
/// from earlier ones on that broker.
///
/// A replica that lost its disk rejoins as a new member, with a new incarnation. It has forgotten its votes, so under
/// its old ID it could vote twice in a term. The numeric form is `broker_id << 32 | incarnation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(u64);

impl ReplicaId {
    /// Creates the identity of a broker's replica.
    #[must_use]
    pub const fn new(broker: BrokerId, incarnation: u32) -> Self {
        Self((broker.get() as u64) << 32 | incarnation as u64)
    }

    /// Converts from the numeric form. Every number is valid.
    #[must_use]
    pub const fn from_number(number: u64) -> Self {
        Self(number)
    }

    /// Returns the numeric form.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the broker.
    #[must_use]
    pub const fn broker(self) -> BrokerId {
        BrokerId::new((self.0 >> 32) as u32)
    }

    /// Returns the incarnation, which distinguishes this replica from earlier ones on the same broker.
    #[must_use]
    pub const fn incarnation(self) -> u32 {
        #[expect(clippy::cast_possible_truncation, reason = "the low half is the incarnation")]
        let incarnation = self.0 as u32;
        incarnation
    }
}

impl From<u64> for ReplicaId {
    fn from(number: u64) -> Self {
        Self::from_number(number)
    }
}

impl fmt::Display for ReplicaId {
    /// Writes `broker.incarnation`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.broker(), self.incarnation())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_and_incarnation_survive_the_numeric_form() {
        let replica = ReplicaId::new(BrokerId::new(u32::MAX), 7);
        assert_eq!(replica.get(), 0xffff_ffff_0000_0007);
        assert_eq!((replica.broker(), replica.incarnation()), (BrokerId::new(u32::MAX), 7));
        assert_eq!(ReplicaId::from_number(replica.get()), replica);
        assert_eq!(replica.to_string(), "4294967295.7");
    }
}
