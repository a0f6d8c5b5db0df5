//! Metadata, and the creation, growth and deletion of topics.

use super::{as_role, context, create, name, start};
use crate::catalog::topic_name;
use crate::context::Context;
use crate::{admin, cluster};
use geminga_api::acls::Operation;
use geminga_broker_catalog::AutoTopicCreation;
use geminga_broker_node::testing::TestCluster;
use geminga_broker_rules::Config;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::describe_topic_partitions_request::Cursor;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, DeleteTopicsRequest, DescribeTopicPartitionsRequest, MetadataRequest,
};

async fn metadata(cx: &Context, topic: &'static str, may_create: bool) -> MetadataResponseTopic {
    let topics = Some(vec![MetadataRequestTopic::default().with_name(Some(name(topic)))]);
    let request = MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(may_create);
    cluster::metadata(cx, request).await.topics.remove(0)
}

async fn list(cx: &Context) -> Vec<String> {
    let topics = cluster::metadata(cx, MetadataRequest::default().with_topics(None)).await.topics;
    topics.into_iter().map(|topic| topic.name.unwrap().to_string()).collect()
}

async fn grow(cx: &Context, count: i32) -> i16 {
    let topics = vec![CreatePartitionsTopic::default().with_name(name("t")).with_count(count)];
    admin::create_partitions(cx, CreatePartitionsRequest::default().with_topics(topics)).await.results[0]
        .error_code
}

async fn delete(cx: &Context) -> i16 {
    admin::delete_topics(cx, DeleteTopicsRequest::default().with_topic_names(vec![name("t")])).await.responses
        [0]
    .error_code
}

#[tokio::test]
async fn a_topic_id_survives_growth_but_not_deletion_and_other_brokers_agree_at_once() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    let other = &context(cluster.start(Config::default()).await.core, "own/ns").await;
    assert!(list(other).await.is_empty());
    let id = create(cx, "t", 2, &[("cleanup.policy", "compact")]).await.topic_id;
    assert_eq!(id.as_u64_pair().0, 0x1e3f_f966_0e8a_89a0, "stored offsets depend on the hash of the name");
    assert!(other.topic("t").await.unwrap().settings.requires_keys);
    assert_eq!([grow(cx, 2).await, grow(cx, 3).await], [InvalidPartitions.code(), 0]);
    let grown = metadata(other, "t", false).await;
    assert_eq!((grown.topic_id, grown.partitions.len(), grown.partitions[2].leader_id.0), (id, 3, 0));
    assert_eq!(other.topic_by_id(id).await.unwrap().partitions, 3);

    assert_eq!([delete(cx).await, delete(cx).await], [0, UnknownTopicOrPartition.code()]);
    assert_eq!(metadata(other, "t", false).await.error_code, UnknownTopicOrPartition.code());
    assert_ne!(metadata(other, "t", true).await.topic_id, id);
    assert_eq!(other.topic_by_id(id).await.unwrap_err(), UnknownTopicId);

    // The last step of a deletion may run after a client has created the topic again.
    let topic = topic_name(&cx.namespace, "t").unwrap();
    cx.shared.core.catalog().delete_topic_record(&topic).await.unwrap();
    let again = cx.shared.catalog.read(&topic).await.unwrap().unwrap();
    assert!(again.record.policies.retention.is_some() && !again.settings.requires_keys);
}

#[tokio::test]
async fn creation_follows_the_rules_of_the_namespace() {
    let cluster = TestCluster::new(1);
    let server = cluster.start(Config::default()).await;
    let cx = &context(server.core.clone(), "public/default").await;
    server.admin.create_topic(&topic_name(&cx.namespace, "t").unwrap()).await.unwrap();
    assert_eq!(cx.topic("t").await.unwrap().partition(0).unwrap().local(), "t");
    assert_eq!(grow(cx, 2).await, InvalidPartitions.code());
    let off = AutoTopicCreation {
        allow_auto_topic_creation: false,
        topic_type: None,
        default_num_partitions: None,
    };
    server
        .set_policies(|it| {
            (it.auto_topic_creation, it.max_topics_per_namespace) = (Some(off.clone()), Some(3))
        })
        .await;
    assert_eq!(metadata(cx, "new", true).await.error_code, UnknownTopicOrPartition.code());
    for (topic, partitions, error) in [
        ("t", 1, TopicAlreadyExists),
        ("a/b", 1, InvalidTopicException),
        ("a-partition-0", 1, InvalidTopicException),
        ("new", 0, InvalidPartitions),
        ("new", i32::MAX, InvalidPartitions),
        ("new", 3, PolicyViolation),
    ] {
        assert_eq!(create(cx, topic, partitions, &[]).await.error_code, error.code(), "{topic} {partitions}");
    }
    assert_eq!(list(cx).await, ["t"]);
}

#[tokio::test]
async fn a_client_sees_only_its_topics_and_administers_none() {
    let cluster = TestCluster::new(1);
    let admin = &start(&cluster).await;
    create(admin, "t2", 1, &[]).await;
    let cx = &as_role(admin, "topic-producer").await;
    assert_eq!(metadata(cx, "t", true).await.error_code, 0);
    assert_eq!(list(cx).await, ["t"]);
    let refused = [
        metadata(cx, "t2", true).await.error_code,
        metadata(cx, "missing", true).await.error_code,
        create(cx, "t", 1, &[]).await.error_code,
        grow(cx, 2).await,
        delete(cx).await,
    ];
    assert_eq!(refused, [TopicAuthorizationFailed.code(); 5]);
    for (role, allowed) in [
        ("admin", [true; 3]),
        ("nobody", [false; 3]),
        ("topic-producer", [true, false, false]),
        ("topic-consumer", [false, true, true]),
        ("unlisted-consumer", [false, true, false]),
    ] {
        let cx = as_role(admin, role).await;
        assert_eq!(
            [
                cx.check_transactional_id(Operation::Write, "id").is_ok(),
                cx.allows_group("g"),
                cx.check_group(Operation::Read, "s").is_ok()
            ],
            allowed,
            "{role}"
        );
    }
}

#[tokio::test]
async fn pages_cover_each_partition_once() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    for (topic, partitions) in [("b", 3), ("a", 2), ("c", 1)] {
        create(cx, topic, partitions, &[]).await;
    }
    let mut request = DescribeTopicPartitionsRequest::default().with_response_partition_limit(2);
    for expected in ["a0a1", "b0b1", "b2c0"] {
        let page = cluster::describe_partitions(cx, request.clone()).await;
        let mut listed = String::new();
        for topic in page.topics {
            let name = topic.name.unwrap().0;
            listed.extend(topic.partitions.iter().map(|it| format!("{name}{}", it.partition_index)));
        }
        assert_eq!(listed, expected);
        request.cursor = page.next_cursor.map(|next| {
            Cursor::default().with_topic_name(next.topic_name).with_partition_index(next.partition_index)
        });
    }
    assert_eq!(request.cursor, None);
}
