//! ACLs as grants.

use super::{as_role, start};
use crate::acl_operations::{DESCRIBE, READ};
use crate::admin;
use crate::catalog::topic_name;
use crate::context::Context;
use geminga_broker_auth::TopicOperation::{Consume, Produce};
use geminga_broker_core::testing::TestCluster;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest};

fn read_topic() -> AclCreation {
    let acl = AclCreation::default()
        .with_resource_type(2)
        .with_resource_name("t".into())
        .with_resource_pattern_type(3);
    acl.with_principal("User:new".into()).with_host("*".into()).with_operation(READ).with_permission_type(3)
}

async fn create(cx: &Context, acls: Vec<AclCreation>) -> Vec<i16> {
    admin::create_acls(cx, CreateAclsRequest::default().with_creations(acls))
        .await
        .results
        .iter()
        .map(|it| it.error_code)
        .collect()
}

#[tokio::test]
async fn acls_grant_and_revoke_access_and_those_without_a_matching_grant_are_refused() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    let (client, topic) = (&as_role(cx, "new").await, topic_name(&cx.namespace, "t").unwrap());
    let access = || {
        [client.allows_topic(Consume, &topic), client.allows_topic(Produce, &topic), client.allows_group("s")]
    };
    assert_eq!(create(client, vec![read_topic()]).await, [ClusterAuthorizationFailed.code()]);
    let unsupported = vec![
        read_topic().with_permission_type(2),
        read_topic().with_resource_pattern_type(4),
        read_topic().with_host("127.0.0.1".into()),
        read_topic().with_principal("User:*".into()),
        read_topic().with_operation(DESCRIBE),
    ];
    assert_eq!(create(cx, unsupported).await, [InvalidRequest.code(); 5]);
    assert_eq!(access(), [false; 3]);

    let group = read_topic().with_resource_type(3).with_resource_name("s".into());
    assert_eq!(create(cx, vec![read_topic().with_operation(DESCRIBE), read_topic(), group]).await, [0; 3]);
    assert_eq!(access(), [true, false, true]);

    let any =
        DeleteAclsFilter::default().with_resource_type_filter(1).with_operation(1).with_permission_type(1);
    let of_role = any
        .with_resource_name_filter(None)
        .with_host_filter(None)
        .with_principal_filter(Some("User:new".into()));
    let deleted = admin::delete_acls(cx, DeleteAclsRequest::default().with_filters(vec![of_role])).await;
    assert_eq!((deleted.filter_results[0].matching_acls.len(), access()), (2, [false; 3]));
    assert!(as_role(cx, "topic-consumer").await.allows_group("s"));
}
