//! Topic configs and the policies behind them.

use super::{as_role, create, start};
use crate::admin;
use crate::configs::{Configs, Inherited};
use crate::context::Context;
use geminga_broker_catalog::{Retention, TopicRecord, encode};
use geminga_broker_node::testing::TestCluster;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};

fn configs(text: &str) -> Configs {
    text.split(' ')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

fn retention(time_minutes: i32, size_mb: i64) -> Option<Retention> {
    Some(Retention { time_minutes, size_mb })
}

#[test]
fn configs_become_policies_and_are_read_back_unchanged() {
    for (of_namespace, text, kept, threshold) in [
        (None, "", retention(10_080, -1), None),
        (retention(0, 0), "", retention(10_080, -1), None),
        (retention(5, 9), "", None, None),
        (retention(5, 9), "retention.ms=60001", retention(2, 9), None),
        (None, "retention.ms=9223372036854775807 retention.bytes=0", retention(-1, 1), None),
        (None, "cleanup.policy=compact retention.ms=1", retention(1440, -1), Some(64 << 20)),
        (None, "cleanup.policy=compact delete.retention.ms=0 segment.bytes=99", retention(1, -1), Some(99)),
        (None, "cleanup.policy=compact,delete retention.ms=-1", retention(-1, -1), None),
        (None, "cleanup.policy=", retention(-1, -1), None),
    ] {
        let inherited = Inherited::new(of_namespace, 1000);
        let record = inherited.new_record(configs(text), 1).unwrap();
        assert_eq!(
            (record.policies.retention, record.policies.compaction_threshold),
            (kept, threshold),
            "{text}"
        );
        assert_eq!(inherited.read(&record), configs(text));
    }
}

#[test]
fn policies_from_the_rest_api_are_shown_and_survive_other_changes() {
    let inherited = Inherited::new(None, 1000);
    let mut record = TopicRecord::default();
    inherited.write(&mut record, configs("flush.ms=1")).unwrap();
    assert_eq!(
        encode(&record),
        r#"{"v":1,"r":{"policies":{"retention":{"retentionTimeInMinutes":10080,"retentionSizeInMB":-1}},"properties":{},"kafka_configs":{"flush.ms":"1","replication.factor":"1","retention.copied":"10080,-1"}}}"#
    );
    record.policies.retention = retention(3, -1);
    record.policies.compaction_threshold = Some(7);
    assert_eq!(inherited.read(&record), configs("flush.ms=1 retention.ms=180000"));
    inherited.write(&mut record, configs("retention.ms=180000 segment.bytes=99")).unwrap();
    assert_eq!(
        (record.policies.retention, record.policies.compaction_threshold),
        (retention(3, -1), Some(7))
    );
}

#[test]
fn a_retention_that_equals_the_inherited_one_survives_other_changes() {
    let inherited = Inherited::new(retention(-1, -1), 1000);
    let mut record = TopicRecord::default();
    record.policies.retention = retention(-1, -1);
    inherited.write(&mut record, configs("cleanup.policy=delete delete.retention.ms=5")).unwrap();
    assert_eq!(record.policies.retention, retention(-1, -1));
}

async fn alter(cx: &Context, operation: i8, key: &'static str, value: &'static str) -> i16 {
    let change = AlterableConfig::default()
        .with_name(key.into())
        .with_config_operation(operation)
        .with_value(Some(value.into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name("t".into())
        .with_configs(vec![change]);
    admin::alter_incrementally(cx, IncrementalAlterConfigsRequest::default().with_resources(vec![resource]))
        .await
        .responses[0]
        .error_code
}

#[tokio::test]
async fn only_valid_changes_by_an_admin_take_effect() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    create(cx, "t", 1, &[]).await;
    for (key, value) in [
        ("unknown", "1"),
        ("retention.ms", "-2"),
        ("cleanup.policy", "keep"),
        ("compression.type", "zip"),
        ("max.message.bytes", "3000000000"),
    ] {
        let errors = [alter(cx, 0, key, value).await, create(cx, "u", 1, &[(key, value)]).await.error_code];
        assert_eq!(errors, [InvalidConfig.code(); 2], "{key}");
    }
    assert_eq!(
        alter(&as_role(cx, "producer").await, 0, "retention.ms", "1").await,
        TopicAuthorizationFailed.code()
    );
    for (operation, value, expected) in [
        (2, "compact", "cleanup.policy=compact,delete retention.copied=10080,-1"),
        (3, "delete", "cleanup.policy=compact"),
        (1, "", "cleanup.policy=delete retention.copied=10080,-1"),
    ] {
        assert_eq!(alter(cx, operation, "cleanup.policy", value).await, 0);
        let info = cx.topic("t").await.unwrap();
        assert_eq!(
            (&info.record.kafka_configs, info.settings.reads_compacted),
            (&configs(&format!("{expected} replication.factor=3")), operation == 3)
        );
    }
}
