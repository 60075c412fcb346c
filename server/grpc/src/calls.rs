//! Every gRPC call, with the permission that it needs. A test compares the table with the protobuf descriptors, and
//! `docs/reference/permissions.md` is generated from it.

pub use tidelog_broker::access::quota::Usage;

use std::collections::HashMap;
use std::sync::LazyLock;

/// A row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The full name of the service.
    pub service: &'static str,
    /// The name of the method.
    pub method: &'static str,
    /// Which callers reach the handler.
    pub callers: Callers,
    /// How the call uses the broker.
    pub usage: Usage,
    /// The permissions that the handler checks, as Markdown.
    pub needs: &'static str,
}

/// Which callers reach the handler of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Every caller, even without TLS: probes of orchestrators support neither credentials nor TLS.
    Probes,
    /// Every caller. Messages have at most 4 KiB.
    Everyone,
    /// Authenticated callers.
    Users,
    /// Authenticated callers, also before the broker has joined its cluster: by the last rules that it knows.
    Rescuers,
    /// Brokers, once they must authenticate. No rule allows such a call.
    Brokers,
}

macro_rules! calls {
    ($($service:literal { $($method:ident: $callers:ident, $usage:ident, $needs:literal;)* })*) => {
        /// All calls that a broker serves.
        pub const CALLS: &[Call] = &[$($(Call {
            service: $service,
            method: stringify!($method),
            callers: Callers::$callers,
            usage: Usage::$usage,
            needs: $needs,
        },)*)*];
    };
}

calls! {
    "tidelog.v1.Broker" {
        Produce: Users, Produce, "`write` on the topic of each batch, and on its transactional id";
        ProduceRecords: Users, Produce, "`write` on the topic";
        Fetch: Users, Fetch, "`read` on each topic";
        FetchRecords: Users, Fetch, "`read` on the topic";
        ListOffsets: Users, Request, "`describe` on each topic";
        Metadata: Users, Essential, "`describe` on each topic; `create` to create a missing one";
        InitProducerId: Users, Essential, "a login";
    }
    "tidelog.v1.Admin" {
        CreateTopics: Users, Request, "`create` on each topic, or on `cluster`";
        ListTopics: Users, Request, "lists the topics with `describe`";
        DescribeTopics: Users, Request,
            "`describe` on each topic; `describe-configs` for its configs; names the queues that hold records only \
             with `describe` on them, or `alter-configs` on the topic";
        DeleteTopics: Users, Request, "`delete` on each topic";
        AlterTopicConfigs: Users, Request, "`alter-configs` on each topic";
        CreatePartitions: Users, Request, "`alter` on each topic";
        DeleteRecords: Users, Request, "`delete` on each topic";
        DescribeConfigs: Users, Request, "`describe-configs` on each topic, or on `cluster` for a broker";
        DescribeClusterConfigs: Users, Request, "`describe-configs` on `cluster`";
        AlterClusterConfigs: Users, Request, "`alter-configs` on `cluster`";
        DescribeCluster: Users, Request, "a login";
        DescribeBroker: Users, Request, "`describe` on `cluster`";
        TransferLeadership: Users, Request, "`alter` on `cluster`";
        AssignReplicas: Users, Request, "`alter` on `cluster`";
        SetReplicationFactor: Users, Request, "`alter` on `cluster`";
        SpreadReplicas: Users, Request, "`alter` on `cluster`";
        ReplaceBroker: Users, Request, "`alter` on `cluster`";
        RemoveBroker: Users, Request, "`alter` on `cluster`";
        UpgradeCluster: Users, Request, "`alter` on `cluster`";
        RecoverPartition: Rescuers, Request, "`alter` on `cluster`, and `delete` on the topic";
        SetLinkCuts: Rescuers, Request, "`alter` on `cluster`";
        ListTier: Users, Request, "`describe` on `cluster`; lists the topics with `describe`";
        RestoreFromTier: Users, Request,
            "`alter` on `cluster`, `read` and `create` on each topic, and `read` on each group; to take over a topic's \
             objects, `delete` on it; for queues or a whole cluster, `alter` on `security`; for its configs, \
             `alter-configs` on `cluster`";
        ClaimTier: Users, Request, "`alter` on `cluster`; `describe` on it for a dry run";
        VerifyTier: Users, Request, "`describe` on `cluster`, and `read` on the topic";
    }
    "tidelog.v1.Groups" {
        Join: Users, Stream, "`read` on the group and on each topic; a pattern matches only topics with `read`";
        CommitOffsets: Users, Essential, "`read` on the group and on each topic";
        DescribeGroup: Users, Request, "`describe` on the group; names only the topics with `describe`";
        ListGroups: Users, Request, "lists the groups with `describe`";
        DeleteOffsets: Users, Request, "`delete` on the group, and `read` on each topic";
        DeleteGroup: Users, Request, "`delete` on the group";
    }
    "tidelog.v1.Queues" {
        Consume: Users, Fetch, "`read` on the queue and on its topic; to accept in a transaction, `write` on its id";
        PutQueue: Users, Request,
            "`alter` on the queue and `read` on its topic; for a new dead-letter topic also `write` on that, and \
             `create` if it is missing. To make the queue refuse records, `alter-configs` on the topic. \
             To set `share_group`, `alter` on that group. To raise `retention_hold_ms` above 7 days, \
             `alter-configs` on the topic, unless it sets `queue_hold_max_ms`. To become the owner, `write` on the \
             dead-letter topic; to name another owner, `alter` on `security`. If nothing changes, `describe` on the \
             queue and on its topic";
        DeleteQueue: Users, Request, "`delete` on the queue";
        ListQueues: Users, Request, "lists the queues with `describe`, each with the names of its topics";
        DescribeQueue: Users, Request, "`describe` on the queue";
        DescribeQueues: Users, Request, "describes the queues with `describe`";
        ListRecords: Users, Fetch, "`read` on the queue and on its topic";
        ChangeRecords: Users, Request, "`read` on the queue and on its topic";
        SeekQueue: Users, Request, "`read` on the queue and on its topic";
        AwaitRecord: Users, Request, "`read` on the queue, and `describe` on its topic";
        ExportQueue: Users, Request, "`describe` on the queue, and `read` on its topic";
        ImportQueue: Users, Request, "`read` on the queue and on its topic";
        PutSchedule: Users, Request, "`alter` on the queue, and `write` on its topic";
        DeleteSchedule: Users, Request, "`alter` on the queue";
        ListSchedules: Users, Request, "`describe` on the queue; to see the tasks, `read` on its topic";
    }
    "tidelog.v1.Transactions" {
        InitTransactions: Users, Request, "`write` on the transactional id";
        SendOffsets: Users, Essential, "as `InitTransactions`, and `read` on the consumer group and on each topic";
        EndTransaction: Users, Essential, "as `InitTransactions`";
        ListTransactions: Users, Request,
            "lists the ids with `describe`; names only the topics with `describe`";
        AbortTransaction: Users, Request, "as `InitTransactions`";
        DeleteTransactionalId: Users, Request, "as `InitTransactions`";
        ListOpenTransactions: Users, Request, "lists the topics with `describe`; names the ids as `ListTransactions`";
        EndOrphanedTransaction: Users, Request, "`alter` on `cluster`, and `describe` on the topic";
    }
    "tidelog.v1.Mirrors" {
        PutMirror: Users, Request,
            "`alter` on `cluster`; the mirror then needs its owner's `create`, `write` and `read` on topics, `read` on groups and `alter` on queues; a standby also needs `alter` on `security`";
        ListMirrors: Users, Request, "lists the topics with `describe`; `describe` on `cluster` for the settings";
        DescribeMirror: Users, Request, "`describe` on `cluster`; lists the topics and groups with `describe`";
        PauseMirror: Users, Request, "`alter` on `cluster`";
        PromoteMirror: Users, Request, "`alter` on `cluster`";
        VerifyMirror: Users, Request, "`alter` on `cluster`, and `describe` on the topic";
        DeleteMirror: Users, Request, "`alter` on `cluster`";
        CheckMirrorSource: Users, Request, "`alter` on `cluster`";
        PlanReplacement: Users, Request, "as `PutMirror`";
        ExportLogins: Users, Request, "`read` on `security` and TLS, even in an open cluster once it has a user";
    }
    "tidelog.v1.Security" {
        Login: Everyone, Essential, "nothing";
        DescribeCaller: Users, Essential, "a login";
        CreateUser: Users, Request, "`alter` on `security`";
        AlterUser: Users, Request, "`alter` on `security`; for the own password, a login in the last five minutes";
        DeleteUser: Users, Request, "`alter` on `security`";
        ListUsers: Users, Request, "`describe` on `security`";
        CreateRole: Users, Request, "`alter` on `security`";
        DeleteRole: Users, Request, "`alter` on `security`";
        ListRoles: Users, Request, "`describe` on `security`";
        ChangeRules: Users, Request, "`alter` on `security`";
        CheckAccess: Users, Request, "`describe` on `security`";
        CreateToken: Users, Request, "`alter` on `security`; for an own token, a login by password";
        DeleteToken: Users, Request, "`alter` on `security`; for an own token, a login by password";
        ListTokens: Users, Request, "`describe` on `security`; otherwise lists the own tokens";
        CreateJoinToken: Users, Request, "`alter` on `security`, even in an open cluster";
        SetAccess: Users, Request, "`alter` on `security`";
        DescribeAccess: Users, Request, "`describe` on `cluster`";
        SetQuota: Users, Essential, "`alter-configs` on `cluster`";
    }
    "tidelog.peer.v1.Peer" {
        Describe: Everyone, Essential, "nothing for the IDs of cluster and broker; the cluster secret for more";
        Link: Brokers, Stream, "the cluster secret";
        InstallState: Brokers, Essential, "the cluster secret";
        ReadLog: Brokers, Stream, "the cluster secret";
        Propose: Brokers, Essential, "the cluster secret";
    }
    "tidelog.peer.v1.Participation" {
        JoinTransaction: Brokers, Essential, "the cluster secret";
        ApplyOutcome: Brokers, Essential, "the cluster secret";
        CheckTransaction: Brokers, Essential, "the cluster secret";
    }
    "tidelog.peer.v1.Amqp" {
        Relay: Brokers, Essential, "the cluster secret";
    }
    "tidelog.peer.v1.Trust" {
        Challenge: Everyone, Essential, "nothing";
        Prove: Everyone, Essential, "the cluster secret";
        Redeem: Everyone, Essential, "a join token";
        Confirm: Brokers, Essential, "the cluster secret";
    }
    "grpc.health.v1.Health" {
        Check: Probes, Essential, "nothing";
        Watch: Probes, Stream, "nothing";
    }
    "grpc.reflection.v1.ServerReflection" {
        ServerReflectionInfo: Users, Stream, "a login";
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ServerReflectionInfo: Users, Stream, "a login";
    }
}

/// Returns the row of a path such as `/tidelog.v1.Broker/Produce`.
pub fn find(path: &str) -> Option<&'static Call> {
    static BY_PATH: LazyLock<HashMap<String, &'static Call>> =
        LazyLock::new(|| CALLS.iter().map(|call| (format!("/{}/{}", call.service, call.method), call)).collect());
    BY_PATH.get(path).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;
    use tidelog_proto::api::{FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET};
    use tonic_reflection::pb::{v1, v1alpha};

    use super::*;

    #[test]
    fn every_call_has_a_permission() {
        let (health, reflection) = (tonic_health::pb::FILE_DESCRIPTOR_SET, v1::FILE_DESCRIPTOR_SET);
        let sets = [FILE_DESCRIPTOR_SET, PEER_DESCRIPTOR_SET, health, reflection, v1alpha::FILE_DESCRIPTOR_SET];
        let mut served = BTreeSet::new();
        for file in sets.into_iter().flat_map(|set| FileDescriptorSet::decode(set).unwrap().file) {
            for (service, method) in file.service.iter().flat_map(|it| it.method.iter().map(move |method| (it, method)))
            {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let call = find(&path).unwrap_or_else(|| panic!("{path} has no row"));
                let outlasts_credentials = matches!(call.usage, Usage::Request | Usage::Essential);
                assert!(!(method.server_streaming() && outlasts_credentials) || call.method == "Login", "{path}");
                served.insert(path);
            }
        }
        assert_eq!(served.len(), CALLS.len(), "a row is for a call that does not exist");
    }
}
