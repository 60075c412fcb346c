//! Names of consumer groups, their members and transactional producers, and the rule that selects a coordinator.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::ids::PartitionId;
use crate::key_hash::partition_for_key;

/// The topic that stores the consumer groups. A group's coordinator is the leader of the partition that stores the
/// group.
pub const COORDINATOR_TOPIC: &str = "__coordinator";

/// Stands for the metadata group in a list of partitions. No topic can have this name.
pub const METADATA_GROUP_NAME: &str = "(metadata)";

/// The maximum length of a name, the same as for topics.
const NAME_BYTES_MAX: usize = 249;

/// Defines a name newtype.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        ///
        /// 1 to 249 bytes without control characters. Cheap to clone: clones share the text.
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates a name.
            ///
            /// # Errors
            /// If the name is invalid.
            pub fn new(name: impl Into<Arc<str>>) -> Result<Self, GroupNameError> {
                let name = name.into();
                check(&name).map(|()| Self(name))
            }

            /// Returns the name as text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = GroupNameError;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                Self::new(name)
            }
        }
    };
}

name! {
    /// The name of a consumer group. Its members share committed offsets, and divide the partitions of the subscribed
    /// topics among themselves.
    GroupId
}

name! {
    /// The id of a group member, valid until the member leaves. A consumer that rejoins gets a new id.
    MemberId
}

name! {
    /// The name of a static member, which keeps its partitions over a restart (KIP-345).
    InstanceId
}

name! {
    /// The name that a transactional producer keeps over its restarts. Only one producer at a time can use it.
    TransactionalId
}

impl TransactionalId {
    /// Returns the group name with the same text. It selects the coordinator of the id, and the rules that apply to it.
    #[must_use]
    pub fn as_group(&self) -> GroupId {
        GroupId(Arc::clone(&self.0))
    }

    /// Reverses [`TransactionalId::as_group`].
    #[must_use]
    pub fn from_group(group_id: &GroupId) -> Self {
        Self(Arc::clone(&group_id.0))
    }
}

impl GroupId {
    /// Returns which of the `partition_count` partitions of [`COORDINATOR_TOPIC`] stores the group.
    #[must_use]
    pub fn coordinator(&self, partition_count: u32) -> PartitionId {
        partition_for_key(self.as_str().as_bytes(), partition_count)
    }
}

fn check(name: &str) -> Result<(), GroupNameError> {
    if name.is_empty() {
        return Err(GroupNameError::Empty);
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(GroupNameError::TooLong { bytes: name.len() });
    }
    name.chars().find(|c| c.is_control()).map_or(Ok(()), |character| Err(GroupNameError::Character(character)))
}

/// The name of a group, member or instance is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupNameError {
    /// The name is empty.
    #[error("the name is empty")]
    Empty,
    /// The name has more than 249 bytes.
    #[error("the name has {bytes} bytes, at most {} are allowed", NAME_BYTES_MAX)]
    TooLong {
        /// The length of the name.
        bytes: usize,
    },
    /// The name contains a control character.
    #[error("the name contains {0:?}, a control character")]
    Character(char),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_rule() {
        for name in ["billing", "a b:c/d", "größe", &"x".repeat(249)] {
            assert_eq!(GroupId::new(name).unwrap().as_str(), name);
        }
        assert_eq!(GroupId::new(""), Err(GroupNameError::Empty));
        assert_eq!(MemberId::new("x".repeat(250)), Err(GroupNameError::TooLong { bytes: 250 }));
        assert_eq!(InstanceId::new("a\nb"), Err(GroupNameError::Character('\n')));
    }
}
