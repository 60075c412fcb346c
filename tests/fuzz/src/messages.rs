//! Every message type of the network API.

use std::fmt::Debug;

use bytes::Bytes;
use prost::Message;
use tidelog_proto::api::{otlp, peer, v1};

macro_rules! checks {
    ($($package:ident: $($message:ident)+;)+) => { &[$($(check::<$package::$message>,)+)+] };
}

/// One check per message type. Add new checks at the end, because existing inputs refer to checks by index.
pub const CHECKS: &[fn(Bytes)] = checks! {
    v1: ProduceRequest ProduceResponse FetchRequest FetchResponse ListOffsetsRequest ListOffsetsResponse
        MetadataRequest MetadataResponse InitProducerIdRequest InitProducerIdResponse ProduceRecordsRequest
        ProduceRecordsResponse FetchRecordsRequest FetchRecordsResponse CreateTopicsRequest CreateTopicsResponse
        ListTopicsRequest ListTopicsResponse DescribeTopicsRequest DescribeTopicsResponse DeleteTopicsRequest
        DeleteTopicsResponse AlterTopicConfigsRequest AlterTopicConfigsResponse CreatePartitionsRequest
        CreatePartitionsResponse DeleteRecordsRequest DeleteRecordsResponse DescribeConfigsRequest
        DescribeConfigsResponse DescribeClusterRequest DescribeClusterResponse DescribeBrokerRequest
        DescribeBrokerResponse TransferLeadershipRequest TransferLeadershipResponse AssignReplicasRequest
        AssignReplicasResponse ReplaceBrokerRequest ReplaceBrokerResponse RemoveBrokerRequest RemoveBrokerResponse
        SpreadReplicasRequest SpreadReplicasResponse RecoverPartitionRequest RecoverPartitionResponse
        SetLinkCutsRequest SetLinkCutsResponse JoinRequest JoinResponse CommitOffsetsRequest CommitOffsetsResponse
        DescribeGroupRequest DescribeGroupResponse ListGroupsRequest ListGroupsResponse DeleteOffsetsRequest
        DeleteOffsetsResponse DeleteGroupRequest DeleteGroupResponse;
    peer: DescribeRequest DescribeResponse Requests Answers StatePart StateInstalled ReadLogRequest LogPart
        ProposeRequest ProposeResponse;
    otlp: ExportTraceServiceRequest ExportTraceServiceResponse;
    v1: DescribeClusterConfigsRequest DescribeClusterConfigsResponse AlterClusterConfigsRequest
        AlterClusterConfigsResponse;
    v1: UpgradeClusterRequest UpgradeClusterResponse ConsumeRequest ConsumeResponse PutQueueRequest PutQueueResponse
        DeleteQueueRequest DeleteQueueResponse ListQueuesRequest ListQueuesResponse DescribeQueueRequest
        DescribeQueueResponse ListRecordsRequest ListRecordsResponse ChangeRecordsRequest ChangeRecordsResponse
        SeekQueueRequest SeekQueueResponse AwaitRecordRequest AwaitRecordResponse ExportQueueRequest
        ExportQueueResponse ImportQueueRequest ImportQueueResponse PutScheduleRequest PutScheduleResponse
        DeleteScheduleRequest DeleteScheduleResponse ListSchedulesRequest ListSchedulesResponse;
    v1: LoginRequest LoginResponse DescribeCallerRequest DescribeCallerResponse CreateUserRequest AlterUserRequest
        DeleteUserRequest ListUsersRequest ListUsersResponse CreateRoleRequest DeleteRoleRequest ListRolesRequest
        ListRolesResponse ChangeRulesRequest CheckAccessRequest CheckAccessResponse CreateTokenRequest
        CreateTokenResponse DeleteTokenRequest ListTokensRequest ListTokensResponse CreateJoinTokenRequest
        CreateJoinTokenResponse SetAccessRequest DescribeAccessRequest DescribeAccessResponse SetQuotaRequest
        SecurityChanged;
    peer: ChallengeRequest ChallengeResponse ProveRequest ProveResponse RedeemRequest RedeemResponse ConfirmRequest
        ConfirmResponse;
    v1: InitTransactionsRequest InitTransactionsResponse SendOffsetsRequest EndTransactionRequest
        EndTransactionResponse ListTransactionsRequest ListTransactionsResponse AbortTransactionRequest
        AbortTransactionResponse DeleteTransactionalIdRequest ListOpenTransactionsRequest ListOpenTransactionsResponse
        EndOrphanedTransactionRequest SendOffsetsResponse DeleteTransactionalIdResponse EndOrphanedTransactionResponse;
    peer: JoinTransactionRequest JoinTransactionResponse ApplyOutcomeRequest ApplyOutcomeResponse
        CheckTransactionRequest CheckTransactionResponse RelayRequest RelayResponse;
};

/// Checks that a decoded message stays the same when it is encoded and decoded again.
fn check<M: Message + Default + PartialEq + Debug>(bytes: Bytes) {
    let Ok(message) = M::decode(bytes) else { return };
    let encoded = message.encode_to_vec();
    assert_eq!(encoded.len(), message.encoded_len());
    assert_eq!(M::decode(encoded.as_slice()).as_ref(), Ok(&message));
}
