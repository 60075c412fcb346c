//! The permissions that a handler can hold: each is an operation on a kind of resource.

use tidelog_proto::api::TopicSelector;
use tidelog_proto::group::{GroupId, TransactionalId};
use tidelog_proto::ids::TopicName;
use tidelog_proto::security::{Operation, Resource, TRANSACTION_PREFIX};

use super::audit::Kind;

/// An operation on a kind of resource.
pub trait Permission: Copy + Send + Sync + 'static {
    /// What names the resource.
    type Target: Clone + std::fmt::Debug + Send + Sync;
    const OPERATION: Operation;
    /// The event with which the audit log records a permit, if any.
    const AUDITED: Option<Kind>;

    fn resource(target: &Self::Target) -> Resource<'_>;
}

/// A topic as a request has named it, with the name that the rules were evaluated for.
#[derive(Clone, Debug)]
pub struct NamedTopic {
    pub(crate) selector: TopicSelector,
    pub name: TopicName,
}

/// A transactional id as rules name it.
#[derive(Clone, Debug)]
pub struct NamedTransaction(String);

impl NamedTransaction {
    pub(crate) fn of(id: &TransactionalId) -> Self {
        Self([TRANSACTION_PREFIX, id.as_str()].concat())
    }
}

macro_rules! permissions {
    ($($target:ty, |$of:pat_param| $resource:expr; {
        $($(#[$doc:meta])* $name:ident = $operation:ident, $audited:expr;)*
    })*) => {$($(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        pub enum $name {}

        impl Permission for $name {
            type Target = $target;
            const OPERATION: Operation = Operation::$operation;
            const AUDITED: Option<Kind> = $audited;

            fn resource($of: &$target) -> Resource<'_> {
                $resource
            }
        }
    )*)*};
}

const CHANGE: Option<Kind> = Some(Kind::Change);

permissions! {
    NamedTopic, |topic| Resource::Topic(topic.name.as_str()); {
        ReadTopic = Read, Some(Kind::Read);
        WriteTopic = Write, None;
        DescribeTopic = Describe, None;
        DescribeTopicConfigs = DescribeConfigs, None;
        CreateTopic = Create, CHANGE;
        DeleteTopic = Delete, CHANGE;
        AlterTopic = Alter, CHANGE;
        AlterTopicConfigs = AlterConfigs, CHANGE;
    }
    GroupId, |group| Resource::Group(group.as_str()); {
        ReadGroup = Read, None;
        /// Sets what a group or queue reads next, without being its member.
        SeekGroup = Read, CHANGE;
        DescribeGroup = Describe, None;
        AlterGroup = Alter, CHANGE;
        DeleteGroup = Delete, CHANGE;
    }
    NamedTransaction, |id| Resource::Group(&id.0); {
        WriteTransaction = Write, None;
        /// Aborts a transaction or deletes its id, without being its producer.
        EndTransaction = Write, CHANGE;
        DescribeTransaction = Describe, None;
    }
    (), |()| Resource::Cluster; {
        DescribeCluster = Describe, None;
        DescribeClusterConfigs = DescribeConfigs, None;
        AlterCluster = Alter, CHANGE;
        AlterClusterConfigs = AlterConfigs, CHANGE;
    }
    (), |()| Resource::Security; {
        DescribeSecurity = Describe, None;
        /// Reads the verifiers of passwords, and the hashes of tokens.
        ReadSecurity = Read, Some(Kind::Read);
        AlterSecurity = Alter, CHANGE;
    }
}
