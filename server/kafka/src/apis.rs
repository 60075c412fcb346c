//! Every API of Kafka that brokers serve, with the permissions that it needs. `docs/reference/permissions.md` is generated from
//! the table, and an API without a row is not served.

use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidelog_broker::access::quota::Usage;
use tidelog_proto::error_code::ErrorCode;

use super::call::Call;
use super::codec::api_versions::{FinalizedFeatureKey, SupportedFeatureKey};
use super::codec::{self, Api, Writer, api_versions};
use super::failure::code;
use super::frames::{Closing, Header};
use super::{group_heartbeat, groups, list_offsets, metadata, offsets, share, transactions};

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaApi {
    /// The name in Kafka's protocol guide.
    pub name: &'static str,
    /// The number in the header of a request.
    pub key: i16,
    /// The versions that brokers serve.
    pub versions: RangeInclusive<i16>,
    /// How the request uses the broker.
    pub usage: Usage,
    /// The permissions that the handler checks, as Markdown.
    pub needs: &'static str,
}

/// Builds the table. A row without a handler is served by the connection, because it uses the connection's state, or by
/// `admin`.
macro_rules! apis {
    ($($module:ident: $usage:ident, $($serve:path,)? => $needs:literal;)*) => {
        /// All APIs of Kafka that a broker serves.
        pub const APIS: &[KafkaApi] = &[$(KafkaApi {
            name: codec::$module::Request::NAME,
            key: codec::$module::Request::KEY,
            versions: codec::$module::Request::VERSIONS,
            usage: Usage::$usage,
            needs: $needs,
        },)*];

        /// Decodes a request, and returns the future of its response.
        pub(crate) fn serve<'a>(
            call: &'a Call,
            header: &'a Header,
            rest: Bytes,
        ) -> Result<BoxFuture<'a, Writer>, Closing> {
            $($(if header.key == codec::$module::Request::KEY {
                let response = $serve(call, header.request(rest)?);
                return Ok(response.map(|response| header.response::<codec::$module::Request>(&response)).boxed());
            })?)*
            crate::admin::serve(call, header, rest)
        }
    };
}

apis! {
    api_versions: Essential, => "nothing";
    sasl_handshake: Essential, => "nothing";
    sasl_authenticate: Essential, => "nothing";
    metadata: Essential, metadata::metadata, => "`describe` on each topic; `create` to create a missing one";
    describe_cluster: Request, metadata::describe_cluster, => "a login";
    describe_quorum: Request, => "`describe` on `cluster`";
    produce: Produce, => "`write` on each topic, and on the transactional id if there is one";
    init_producer_id: Essential, transactions::init_producer_id,
        => "a login; `write` on the transactional id if there is one";
    add_partitions_to_txn: Essential, transactions::add_partitions, => "`write` on the transactional id and on each topic";
    add_offsets_to_txn: Essential, transactions::add_offsets, => "`write` on the transactional id, and `read` on the group";
    txn_offset_commit: Essential, transactions::commit_offsets,
        => "`write` on the transactional id, and `read` on the group and on each topic";
    end_txn: Essential, => "`write` on the transactional id";
    describe_transactions: Request, => "`describe` on each transactional id; shows the topics with `describe`";
    list_transactions: Request, => "lists the transactional ids with `describe`";
    describe_producers: Request, => "`read` on each topic";
    fetch: Fetch, => "`read` on each topic";
    list_offsets: Request, list_offsets::list_offsets, => "`describe` on each topic";
    offset_for_leader_epoch: Essential, list_offsets::end_of_epoch, => "`describe` on each topic";
    find_coordinator: Essential, groups::find_coordinator, => "`describe` on each group or transactional id";
    join_group: Essential, groups::join, => "`read` on the group";
    sync_group: Essential, groups::sync, => "`read` on the group";
    heartbeat: Essential, groups::heartbeat, => "`read` on the group";
    leave_group: Essential, groups::leave, => "`read` on the group";
    consumer_group_heartbeat: Essential, group_heartbeat::heartbeat,
        => "`read` on the group, and `describe` on each topic; a pattern matches the topics with `read`";
    share_group_heartbeat: Essential, share::heartbeat,
        => "`read` on the group, on each topic, and on each queue that the group has not created";
    share_fetch: Fetch, => "as for `ShareGroupHeartbeat`";
    share_acknowledge: Essential, share::acknowledge, => "as for `ShareGroupHeartbeat`";
    share_group_describe: Request, => "`describe` on each group; shows the topics with `describe`";
    describe_share_group_offsets: Request,
        => "`describe` on each group, on each topic, and on each queue that the group has not created";
    alter_share_group_offsets: Request, => "as for `ShareGroupHeartbeat`";
    delete_share_group_offsets: Request, => "`delete` on the group, and `read` on each topic";
    offset_commit: Essential, offsets::commit, => "`read` on the group and on each topic";
    offset_fetch: Essential, offsets::fetch, => "`describe` on each group and topic";
    offset_delete: Request, offsets::delete, => "`delete` on the group, and `read` on each topic";
    describe_groups: Request, => "`describe` on each group";
    consumer_group_describe: Request, => "`describe` on each group; shows the topics with `describe`";
    list_groups: Request, => "lists the groups with `describe`";
    delete_groups: Request, => "`delete` on each group";
    create_topics: Request, => "`create` on each topic, or on `cluster`";
    delete_topics: Request, => "`delete` on each topic";
    create_partitions: Request, => "`alter` on each topic";
    delete_records: Request, => "`delete` on each topic";
    describe_configs: Request, => "`describe-configs` on each topic, or on `cluster` for a broker";
    list_config_resources: Request, => "`describe-configs` on `cluster`; lists the topics and groups with `describe`";
    alter_configs: Request, => "`alter-configs` on each topic; `alter` on each group, and `read` on its topics";
    incremental_alter_configs: Request, => "`alter-configs` on each topic; `alter` on each group, and `read` on its topics";
    alter_partition_reassignments: Request, => "`alter` on `cluster`";
    list_partition_reassignments: Request, => "lists the topics with `describe`";
    describe_log_dirs: Request, => "`describe` on `cluster` and on the topics to list";
    elect_leaders: Request, => "`alter` on `cluster`";
    create_acls: Request, => "`alter` on `security`";
    describe_acls: Request, => "`describe` on `security`";
    delete_acls: Request, => "`alter` on `security`";
    describe_user_scram_credentials: Request, => "`describe` on `security`";
    alter_user_scram_credentials: Request, => "`alter` on `security`";
    describe_client_quotas: Request, => "`describe` on `security`";
    alter_client_quotas: Essential, => "`alter-configs` on `cluster`; `alter` on `security` for a user that does not exist";
}

/// The features that brokers announce with their levels.
const FEATURES: [(&str, i16); 4] = [
    ("group.version", 1),
    ("metadata.version", metadata::KAFKA_RELEASE.1),
    ("transaction.version", 2),
    ("share.version", 1),
];

/// Clients keep the features with the highest epoch, so it must grow when [`FEATURES`] changes.
const FEATURES_EPOCH: i64 = 4;

/// Answers `ApiVersions`. An unknown version gets the list in version 0, so that the client can choose another.
pub(crate) fn versions(header: &Header, rest: Bytes) -> Result<Writer, Closing> {
    let (mut header, mut error_code) = (header.clone(), 0);
    match header.request::<api_versions::Request>(rest) {
        Err(Closing::Unsupported { .. }) => (header.version, error_code) = (0, code(ErrorCode::UnsupportedVersion)),
        decoded => drop(decoded?),
    }
    let listed = APIS.iter().map(|api| api_versions::ApiVersion {
        api_key: api.key,
        // As in Kafka 4: older versions of librdkafka compress only if Produce seems to start at version 0.
        min_version: if api.usage == Usage::Produce { 0 } else { *api.versions.start() },
        max_version: *api.versions.end(),
    });
    let mut response = api_versions::Response {
        error_code,
        api_keys: listed.collect(),
        finalized_features_epoch: FEATURES_EPOCH,
        ..Default::default()
    };
    for (name, level) in FEATURES {
        let (supported, finalized) = (&mut response.supported_features, &mut response.finalized_features);
        supported.push(SupportedFeatureKey { name: name.to_owned(), min_version: level, max_version: level });
        finalized.push(FinalizedFeatureKey {
            name: name.to_owned(),
            min_version_level: level,
            max_version_level: level,
        });
    }
    Ok(header.response::<api_versions::Request>(&response))
}
