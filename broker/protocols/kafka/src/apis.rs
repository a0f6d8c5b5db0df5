//! The table of served APIs. It drives ApiVersions, the length check and dispatch.

use crate::context::Context;
use crate::wire::{self, Layout, WireError, layouts, messages};
use crate::{admin, cluster, group_requests, offsets, transaction_requests};
use bytes::Bytes;
use futures::future::BoxFuture;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use kafka_protocol::protocol::Decodable as _;
use std::ops::RangeInclusive;

/// Decodes a request body, handles it and encodes the response body.
pub(crate) type Serve = for<'a> fn(&'a Context, Bytes) -> BoxFuture<'a, Result<Bytes, WireError>>;

/// How a request is served. The variants without a function need the connection's state.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    Produce,
    Fetch,
    ShareFetch,
    ShareAcknowledge,
    ApiVersions,
    SaslHandshake,
    SaslAuthenticate,
    /// Dropped when the client disconnects.
    Cancellable(Serve),
    /// Runs to its end even if the client disconnects.
    Uninterrupted(Serve),
}

pub(crate) struct Api {
    pub(crate) key: ApiKey,
    pub(crate) versions: RangeInclusive<i16>,
    pub(crate) layout: Layout,
    pub(crate) handler: Handler,
    /// Runs only the codec, for tests and fuzzing.
    pub(crate) decodes: fn(&mut Bytes, i16) -> bool,
}

macro_rules! apis {
    ($($key:ident $versions:expr, $request:ident, $layout:ident => $handler:ident $(($serve:path))?;)*) => {
        /// Sorted by key.
        pub(crate) static APIS: &[Api] = &[$(Api {
            key: ApiKey::$key,
            versions: $versions,
            layout: layouts::$layout,
            handler: Handler::$handler $((|cx, body| Box::pin(async move {
                let request: messages::$request = wire::decode(body, cx.version)?;
                wire::encode(&$serve(cx, request).await, cx.version)
            })))?,
            decodes: |body, version| messages::$request::decode(body, version).is_ok(),
        }),*];
    };
}

apis! {
    Produce 3..=11, ProduceRequest, PRODUCE => Produce;
    Fetch 4..=17, FetchRequest, FETCH => Fetch;
    ListOffsets 1..=7, ListOffsetsRequest, LIST_OFFSETS => Cancellable(offsets::list_offsets);
    Metadata 0..=13, MetadataRequest, METADATA => Cancellable(cluster::metadata);
    OffsetCommit 2..=9, OffsetCommitRequest, OFFSET_COMMIT => Cancellable(group_requests::offset_commit);
    OffsetFetch 1..=9, OffsetFetchRequest, OFFSET_FETCH => Cancellable(group_requests::offset_fetch);
    FindCoordinator 0..=4, FindCoordinatorRequest, FIND_COORDINATOR
        => Cancellable(cluster::find_coordinator);
    JoinGroup 0..=9, JoinGroupRequest, JOIN_GROUP => Cancellable(group_requests::join);
    Heartbeat 0..=4, HeartbeatRequest, HEARTBEAT => Cancellable(group_requests::heartbeat);
    LeaveGroup 0..=5, LeaveGroupRequest, LEAVE_GROUP => Uninterrupted(group_requests::leave);
    SyncGroup 0..=5, SyncGroupRequest, SYNC_GROUP => Cancellable(group_requests::sync);
    DescribeGroups 0..=6, DescribeGroupsRequest, DESCRIBE_GROUPS => Cancellable(group_requests::describe);
    ListGroups 0..=5, ListGroupsRequest, LIST_GROUPS => Cancellable(group_requests::list);
    SaslHandshake 0..=1, SaslHandshakeRequest, SASL_HANDSHAKE => SaslHandshake;
    ApiVersions 0..=4, ApiVersionsRequest, API_VERSIONS => ApiVersions;
    CreateTopics 2..=7, CreateTopicsRequest, CREATE_TOPICS => Uninterrupted(admin::create_topics);
    DeleteTopics 1..=6, DeleteTopicsRequest, DELETE_TOPICS => Uninterrupted(admin::delete_topics);
    DeleteRecords 0..=2, DeleteRecordsRequest, DELETE_RECORDS => Cancellable(offsets::delete_records);
    InitProducerId 0..=4, InitProducerIdRequest, INIT_PRODUCER_ID
        => Cancellable(transaction_requests::init_producer_id);
    OffsetForLeaderEpoch 2..=4, OffsetForLeaderEpochRequest, OFFSET_FOR_LEADER_EPOCH
        => Cancellable(offsets::offset_for_leader_epoch);
    AddPartitionsToTxn 0..=3, AddPartitionsToTxnRequest, ADD_PARTITIONS_TO_TXN
        => Cancellable(transaction_requests::add_partitions);
    AddOffsetsToTxn 0..=3, AddOffsetsToTxnRequest, ADD_OFFSETS_TO_TXN
        => Cancellable(transaction_requests::add_offsets);
    EndTxn 0..=3, EndTxnRequest, END_TXN => Cancellable(transaction_requests::end);
    TxnOffsetCommit 0..=3, TxnOffsetCommitRequest, TXN_OFFSET_COMMIT
        => Cancellable(group_requests::txn_offset_commit);
    DescribeAcls 1..=3, DescribeAclsRequest, DESCRIBE_ACLS => Cancellable(admin::describe_acls);
    CreateAcls 1..=3, CreateAclsRequest, CREATE_ACLS => Uninterrupted(admin::create_acls);
    DeleteAcls 1..=3, DeleteAclsRequest, DELETE_ACLS => Uninterrupted(admin::delete_acls);
    DescribeConfigs 1..=4, DescribeConfigsRequest, DESCRIBE_CONFIGS => Cancellable(admin::describe_configs);
    AlterConfigs 0..=2, AlterConfigsRequest, ALTER_CONFIGS => Uninterrupted(admin::alter_configs);
    AlterReplicaLogDirs 1..=2, AlterReplicaLogDirsRequest, ALTER_REPLICA_LOG_DIRS
        => Cancellable(cluster::alter_log_dirs);
    DescribeLogDirs 1..=4, DescribeLogDirsRequest, DESCRIBE_LOG_DIRS => Cancellable(cluster::describe_log_dirs);
    SaslAuthenticate 0..=2, SaslAuthenticateRequest, SASL_AUTHENTICATE => SaslAuthenticate;
    CreatePartitions 0..=3, CreatePartitionsRequest, CREATE_PARTITIONS
        => Uninterrupted(admin::create_partitions);
    DeleteGroups 0..=2, DeleteGroupsRequest, DELETE_GROUPS => Cancellable(group_requests::delete);
    ElectLeaders 0..=2, ElectLeadersRequest, ELECT_LEADERS => Cancellable(cluster::elect_leaders);
    IncrementalAlterConfigs 0..=1, IncrementalAlterConfigsRequest, INCREMENTAL_ALTER_CONFIGS
        => Uninterrupted(admin::alter_incrementally);
    AlterPartitionReassignments 0..=1, AlterPartitionReassignmentsRequest, ALTER_PARTITION_REASSIGNMENTS
        => Cancellable(cluster::reassign);
    ListPartitionReassignments 0..=0, ListPartitionReassignmentsRequest, LIST_PARTITION_REASSIGNMENTS
        => Cancellable(cluster::list_reassignments);
    OffsetDelete 0..=0, OffsetDeleteRequest, OFFSET_DELETE => Cancellable(group_requests::offset_delete);
    DescribeClientQuotas 0..=1, DescribeClientQuotasRequest, DESCRIBE_CLIENT_QUOTAS
        => Cancellable(admin::describe_quotas);
    AlterClientQuotas 0..=1, AlterClientQuotasRequest, ALTER_CLIENT_QUOTAS => Uninterrupted(admin::alter_quotas);
    DescribeUserScramCredentials 0..=0, DescribeUserScramCredentialsRequest, DESCRIBE_USER_SCRAM_CREDENTIALS
        => Cancellable(admin::describe_users);
    AlterUserScramCredentials 0..=0, AlterUserScramCredentialsRequest, ALTER_USER_SCRAM_CREDENTIALS
        => Uninterrupted(admin::alter_users);
    DescribeCluster 0..=2, DescribeClusterRequest, DESCRIBE_CLUSTER
        => Cancellable(cluster::describe_cluster);
    DescribeProducers 0..=0, DescribeProducersRequest, DESCRIBE_PRODUCERS
        => Cancellable(offsets::describe_producers);
    DescribeTransactions 0..=0, DescribeTransactionsRequest, DESCRIBE_TRANSACTIONS
        => Cancellable(transaction_requests::describe);
    ListTransactions 0..=1, ListTransactionsRequest, LIST_TRANSACTIONS
        => Cancellable(transaction_requests::list);
    ConsumerGroupHeartbeat 0..=1, ConsumerGroupHeartbeatRequest, CONSUMER_GROUP_HEARTBEAT
        => Cancellable(group_requests::consumer_heartbeat);
    ConsumerGroupDescribe 0..=1, ConsumerGroupDescribeRequest, CONSUMER_GROUP_DESCRIBE
        => Cancellable(group_requests::consumer_describe);
    ListConfigResources 0..=1, ListConfigResourcesRequest, LIST_CONFIG_RESOURCES
        => Cancellable(admin::list_config_resources);
    DescribeTopicPartitions 0..=0, DescribeTopicPartitionsRequest, DESCRIBE_TOPIC_PARTITIONS
        => Cancellable(cluster::describe_partitions);
    ShareGroupHeartbeat 1..=1, ShareGroupHeartbeatRequest, SHARE_GROUP_HEARTBEAT => Cancellable(group_requests::share_heartbeat);
    ShareGroupDescribe 1..=1, ShareGroupDescribeRequest, SHARE_GROUP_DESCRIBE => Cancellable(group_requests::share_describe);
    ShareFetch 1..=2, ShareFetchRequest, SHARE_FETCH => ShareFetch;
    ShareAcknowledge 1..=2, ShareAcknowledgeRequest, SHARE_ACKNOWLEDGE => ShareAcknowledge;
    DescribeShareGroupOffsets 0..=1, DescribeShareGroupOffsetsRequest, DESCRIBE_SHARE_GROUP_OFFSETS => Cancellable(group_requests::describe_share_offsets);
    AlterShareGroupOffsets 0..=0, AlterShareGroupOffsetsRequest, ALTER_SHARE_GROUP_OFFSETS => Uninterrupted(group_requests::alter_share_offsets);
    DeleteShareGroupOffsets 0..=0, DeleteShareGroupOffsetsRequest, DELETE_SHARE_GROUP_OFFSETS => Uninterrupted(group_requests::delete_share_offsets);
}

pub(crate) fn find(key: i16) -> Option<&'static Api> {
    APIS.binary_search_by_key(&key, |api| api.key as i16).ok().map(|index| &APIS[index])
}

pub(crate) fn versions() -> ApiVersionsResponse {
    let advertise = |api: &Api| {
        // Older librdkafka compresses only if Produce is offered from version 0, which it then does not use.
        let min = if api.key == ApiKey::Produce { 0 } else { *api.versions.start() };
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(min)
            .with_max_version(*api.versions.end())
    };
    ApiVersionsResponse::default().with_api_keys(APIS.iter().map(advertise).collect())
}
