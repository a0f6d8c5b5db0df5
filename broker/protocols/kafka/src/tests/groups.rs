//! The group handlers on a real coordinator: durability, permissions and versions.

use super::{as_role, create, name, start};
use crate::context::Context;
use crate::{admin, group_requests};
use geminga_broker_gateway::groups::{GroupQuery, GroupSource as _};
use geminga_broker_node::testing::TestCluster;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Encodable;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

const WAIT: Duration = Duration::from_secs(1);

fn group() -> GroupId {
    GroupId("g".into())
}

/// Calls a handler, and checks that its response can be encoded in the request's version.
async fn call<Q, R: Encodable>(
    cx: &Context,
    version: i16,
    handler: impl AsyncFn(&Context, Q) -> R,
    request: Q,
) -> R {
    let response = handler(&Context { version, ..cx.clone() }, request).await;
    response.encode(&mut Vec::new(), version).unwrap();
    response
}

async fn commit(cx: &Context, topic: &'static str, offset: i64, metadata_bytes: usize) -> i16 {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_leader_epoch(1)
        .with_committed_metadata(Some("m".repeat(metadata_bytes).into()));
    let topic = OffsetCommitRequestTopic::default().with_name(name(topic)).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default().with_group_id(group()).with_topics(vec![topic]);
    call(cx, 9, group_requests::offset_commit, request).await.topics[0].partitions[0].error_code
}

async fn offsets(cx: &Context) -> Vec<i64> {
    let request = OffsetFetchRequest::default().with_group_id(group()).with_topics(None);
    let response = call(cx, 2, group_requests::offset_fetch, request).await;
    assert_eq!(response.error_code, 0);
    response.topics.iter().flat_map(|it| &it.partitions).map(|it| it.committed_offset).collect()
}

/// Joins, and lets the delay of the first rebalance pass.
async fn join(
    cluster: &TestCluster,
    cx: &Context,
    version: i16,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let delay = async {
        tokio::time::sleep(WAIT).await;
        cluster.clock.jump(WAIT);
    };
    tokio::join!(call(cx, version, group_requests::join, request), delay).0
}

fn join_request() -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(group())
        .with_session_timeout_ms(60_000)
        .with_protocol_type("connect".into())
        .with_protocols(vec![
            JoinGroupRequestProtocol::default().with_name("p".into()).with_metadata("?".into()),
        ])
}

#[tokio::test(start_paused = true)]
async fn an_offset_is_neither_confirmed_nor_read_before_it_is_durable() {
    let cluster = TestCluster::new(1);
    let cx = start(&cluster).await;
    let bookie = cluster.bookies.refs().remove(0).id;
    create(&cx, "t", 1, &[]).await;
    assert_eq!(commit(&cx, "t", 1, 4096).await, 0);
    assert_eq!(commit(&cx, "t", 1, 4097).await, OffsetMetadataTooLarge.code());
    cluster.bookies.faults(&bookie, |faults| faults.hold_answers = true);
    assert!(timeout(WAIT, commit(&cx, "t", 2, 0)).await.is_err());
    assert!(timeout(WAIT, offsets(&cx)).await.is_err());
    cluster.bookies.release(&bookie);
    assert_eq!(offsets(&cx).await, [2]);
}

#[tokio::test(start_paused = true)]
async fn a_recreated_topic_has_no_offsets() {
    let cluster = TestCluster::new(1);
    let cx = start(&cluster).await;
    create(&cx, "t", 1, &[]).await;
    assert_eq!(commit(&cx, "t", 1, 0).await, 0);
    call(&cx, 5, admin::delete_topics, DeleteTopicsRequest::default().with_topic_names(vec![name("t")]))
        .await;
    assert_eq!(commit(&cx, "t", 1, 0).await, UnknownTopicOrPartition.code());
    create(&cx, "t", 1, &[]).await;
    assert!(offsets(&cx).await.is_empty());
    let report = async || cx.shared.groups.query(&cx.namespace, GroupQuery::default()).await.unwrap();
    assert_eq!(report().await[0].partitions, []);
    cluster.clock.jump(Duration::from_secs(11 * 60));
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert_eq!(report().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_role_uses_only_its_topics() {
    let cluster = TestCluster::new(1);
    let cx = start(&cluster).await;
    let own = create(&cx, "t", 1, &[]).await.topic_id;
    create(&cx, "t2", 1, &[]).await;
    let consumer = as_role(&cx, "topic-consumer").await;
    let producer = as_role(&cx, "producer").await;
    assert_eq!([commit(&consumer, "t", 1, 0).await, commit(&cx, "t2", 2, 0).await], [0, 0]);
    assert_eq!(commit(&consumer, "t2", 3, 0).await, TopicAuthorizationFailed.code());
    assert_eq!(commit(&producer, "t", 3, 0).await, GroupAuthorizationFailed.code());
    assert_eq!((offsets(&consumer).await, offsets(&cx).await), (vec![1], vec![1, 2]));
    assert_eq!(call(&producer, 5, group_requests::list, Default::default()).await.groups, []);
    let join = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(group())
        .with_member_id("m".into())
        .with_rebalance_timeout_ms(1000)
        .with_topic_partitions(Some(vec![]));
    let named = join.clone().with_subscribed_topic_names(Some(vec![name("t2")]));
    assert_eq!(
        call(&consumer, 1, group_requests::consumer_heartbeat, named).await.error_code,
        TopicAuthorizationFailed.code()
    );
    let joined = call(
        &consumer,
        1,
        group_requests::consumer_heartbeat,
        join.with_subscribed_topic_regex(Some(".*".into())),
    )
    .await;
    assert!(joined.assignment.unwrap().topic_partitions.iter().map(|it| it.topic_id).eq([own]));
}

#[tokio::test(start_paused = true)]
async fn a_member_joins_and_leaves_in_every_version() {
    let cluster = TestCluster::new(1);
    let cx = start(&cluster).await;
    for version in 0..=9 {
        let mut joined = join(&cluster, &cx, version, join_request()).await;
        if version >= 4 {
            assert_eq!(joined.error_code, MemberIdRequired.code());
            joined = join(&cluster, &cx, version, join_request().with_member_id(joined.member_id)).await;
        }
        let sync = SyncGroupRequest::default()
            .with_group_id(group())
            .with_member_id(joined.leader)
            .with_generation_id(joined.generation_id);
        assert_eq!(call(&cx, version.min(5), group_requests::sync, sync).await.error_code, 0);
        let describe = DescribeGroupsRequest::default().with_groups(vec![group()]);
        assert_eq!(
            call(&cx, version.min(6), group_requests::describe, describe).await.groups[0].members[0]
                .member_metadata,
            "?"
        );
        assert_eq!(call(&cx, version.min(5), group_requests::list, Default::default()).await.groups.len(), 1);
        let member = leave_group_request::MemberIdentity::default().with_member_id(joined.member_id.clone());
        let leave = LeaveGroupRequest::default()
            .with_group_id(group())
            .with_member_id(joined.member_id)
            .with_members(vec![member]);
        call(&cx, version.min(5), group_requests::leave, leave).await;
        let delete = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
        assert_eq!(call(&cx, version.min(2), group_requests::delete, delete).await.results[0].error_code, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_join_is_sent_to_the_next_coordinator() {
    let cluster = TestCluster::new(1);
    let (node, cx) = super::start_with_node(&cluster).await;
    join(&cluster, &cx, 3, join_request()).await;
    let mut waiting = pin!(call(&cx, 3, group_requests::join, join_request()));
    assert!(timeout(WAIT, &mut waiting).await.is_err());
    node.drain(WAIT).await;
    assert_eq!(timeout(WAIT, waiting).await.unwrap().error_code, NotCoordinator.code());
}
