//! Dynamic settings, inherited policies and the other calls on brokers.

use super::T;
use super::fixture::{server, server_with, stopped_clock};
use geminga_broker_node::testing::topic;

#[tokio::test]
async fn only_dynamic_settings_with_valid_values_are_accepted() {
    let s = server().await;
    let at = |suffix: &str| format!("/brokers/configuration{suffix}");
    s.table(&[
        ("GET", &at(""), "", 200, r#""maxProducersPerTopic""#),
        ("POST", &at("/maxProducersPerTopic/3"), "", 200, "="),
        ("POST", &at("/maxProducersPerTopic/-3"), "", 412, "must be a whole number from 0"),
        ("POST", &at("/subscriptionTypesEnabled/Shared%2CFly"), "", 412, "comma-separated list"),
        ("POST", &at("/clusterName/other"), "", 412, "not a dynamic setting"),
        ("DELETE", &at("/clusterName"), "", 412, "not a dynamic setting"),
        ("GET", &at("/values"), "", 200, r#"={"maxProducersPerTopic":"3"}"#),
        ("GET", &at("/runtime"), "", 200, r#""maxProducersPerTopic":"3""#),
        ("DELETE", &at("/maxProducersPerTopic"), "", 200, "="),
        ("GET", &at("/values"), "", 200, "={}"),
    ])
    .await;
}

#[tokio::test]
async fn a_shutdown_is_requested_only_without_an_unload_rate() {
    let s = server().await;
    s.table(&[("POST", "/brokers/shutdown?maxConcurrentUnloadPerSec=5", "", 501, "rate")]).await;
    assert!(!s.is_shutdown_requested());
    s.table(&[("POST", "/brokers/shutdown?maxConcurrentUnloadPerSec=0", "", 204, "=")]).await;
    assert!(s.is_shutdown_requested());
}

#[tokio::test]
async fn the_backlog_quota_check_loads_a_topic_with_work_due() {
    let s = server().await;
    s.table(&[("PUT", &format!("{T}/t/subscription/s"), "", 204, "=")]).await;
    s.publish("t", 1).await;
    s.table(&[
        ("PUT", &format!("{T}/t/unload"), "", 204, "="),
        ("POST", "/namespaces/public/default/messageTTL", "20", 204, "="),
    ])
    .await;
    assert!(s.broker.admin.loaded_topic(&topic("t")).is_none());
    s.table(&[("GET", "/brokers/backlog-quota-check", "", 204, "=")]).await;
    assert!(s.broker.admin.loaded_topic(&topic("t")).is_some());
}

#[tokio::test]
async fn applied_returns_the_topics_then_the_namespaces_then_the_brokers_value() {
    let s = server().await;
    let topic = &format!("{T}/t/subscriptionExpirationTime");
    let applied = &format!("{topic}?applied=true");
    s.table(&[
        ("PUT", &format!("{T}/t"), "", 204, "="),
        ("GET", applied, "", 200, "=0"),
        ("POST", "/brokers/configuration/subscriptionExpirationTimeMinutes/1", "", 200, "="),
        ("GET", applied, "", 200, "=1"),
        ("POST", "/namespaces/public/default/subscriptionExpirationTime", "2", 204, "="),
        ("GET", applied, "", 200, "=2"),
        ("GET", topic, "", 200, "="),
        ("POST", &format!("{topic}?subscriptionExpirationTime=3"), "", 204, "="),
        ("GET", applied, "", 200, "=3"),
        ("PUT", "/namespaces/public/default/schemaAutoUpdateCompatibilityStrategy", r#""Forward""#, 204, "="),
        ("GET", &format!("{T}/t/schemaCompatibilityStrategy?applied=true"), "", 200, r#"="FORWARD""#),
    ])
    .await;
    for policy in crate::enforced_policies::TOPIC {
        let path = format!("{T}/t/{}?applied=true", policy.replace("backlogQuota", "backlogQuotaMap"));
        let (status, _, body) = s.ask("GET", &format!("/admin/v2{path}"), "", "").await;
        let has_no_default = matches!(*policy, "offloadPolicies" | "table");
        assert_eq!((status, body.is_empty()), (200, has_no_default), "{policy}");
    }
    s.table(&[
        ("POST", "/namespaces/public/default/table", r#"{"enabled":false,"retentionSeconds":7}"#, 204, "="),
        ("GET", &format!("{T}/t/table?applied=true"), "", 200, r#""retentionSeconds":7"#),
    ])
    .await;
}

#[tokio::test]
async fn topic_policies_and_calls_answer_as_pulsar_does() {
    let s = server_with(stopped_clock).await;
    let at = |suffix: &str| format!("{T}/t/{suffix}");
    let off = r#"{"allowAutoSubscriptionCreation":false}"#;
    s.publish("t", 8).await;
    s.table(&[
        ("POST", &at("maxMessageSize"), "5242881", 412, "broker-level"),
        ("POST", &at("maxMessageSize"), "1000", 204, "="),
        ("POST", &at("autoSubscriptionCreation"), r#"{"allow":true}"#, 400, "no field named allow"),
        ("POST", &at("autoSubscriptionCreation"), off, 204, "="),
        ("GET", &at("autoSubscriptionCreation"), "", 200, off),
        ("POST", &at("subscriptionTypesEnabled"), r#"["Fly"]"#, 400, "Fly"),
        ("POST", &at("replication"), r#"["standalone","c2"]"#, 403, "c2"),
        ("POST", &at("replication"), r#"["standalone"]"#, 204, "="),
        ("POST", &at("dispatcherPauseOnAckStatePersistent"), "", 204, "="),
        ("GET", &at("dispatcherPauseOnAckStatePersistent"), "", 200, "=true"),
        ("GET", &at("getMessageIdByIndex?index=-1"), "", 404, "Invalid message index"),
        ("GET", &at("getMessageIdByIndex?index=7"), "", 200, r#""entryId":7"#),
        ("GET", &at("backlog"), "", 200, r#""messageBacklog":0"#),
        ("PUT", &at("properties"), r#"{"PULSAR.SHADOW_SOURCE":"t"}"#, 501, "shadow topics"),
        ("PUT", &format!("{T}/p/partitions"), "2", 204, "="),
        ("GET", &format!("{T}/p/partitioned-stats"), "", 200, r#""topicCreationTimeStamp":1000"#),
        ("PUT", &format!("{T}/p/subscription/s"), "", 204, "="),
        ("GET", &format!("{T}/p-partition-1/messageid/0"), "", 200, r#""partitionIndex":1"#),
        (
            "POST",
            "/namespaces/public/default/autoTopicCreation",
            r#"{"allowAutoTopicCreation":false,"topicType":""}"#,
            204,
            "=",
        ),
        ("POST", "/namespaces/public/default/deduplicationSnapshotInterval", "", 204, "="),
        ("PUT", "/namespaces/public/default/property/a%20b/c", "", 204, "="),
        ("GET", "/namespaces/public/default/property/a%20b", "", 200, "=c"),
    ])
    .await;
}

#[tokio::test]
async fn doctor_reports_a_topic_that_does_not_answer() {
    let s = server().await;
    let _never_answers = s.broker.admin.add_stuck_topic(topic("stuck"));
    s.table(&[("GET", "/doctor?local=true", "", 200, "topics_unresponsive")]).await;
}
