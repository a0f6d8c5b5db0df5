//! ACLs beside grants. The end-to-end tests compare their own rules with Apache Kafka's.

use super::{as_role, start};
use crate::acl_operations::code;
use crate::admin;
use crate::catalog::topic_name;
use crate::context::Context;
use geminga_api::acls::Operation;
use geminga_broker_auth::TopicOperation::{Consume, Produce};
use geminga_broker_node::testing::TestCluster;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest};

const DENY: i8 = 2;
const GROUP: i8 = 3;
const PREFIXED: i8 = 4;

fn read_topic() -> AclCreation {
    let acl = AclCreation::default()
        .with_resource_type(2)
        .with_resource_name("t".into())
        .with_resource_pattern_type(3);
    acl.with_principal("User:new".into())
        .with_host("*".into())
        .with_operation(code(Operation::Read))
        .with_permission_type(3)
}

async fn create(cx: &Context, acls: Vec<AclCreation>) -> Vec<i16> {
    let response = admin::create_acls(cx, CreateAclsRequest::default().with_creations(acls)).await;
    response.results.iter().map(|it| it.error_code).collect()
}

async fn delete_all_of(cx: &Context, principal: &'static str) -> usize {
    let any =
        DeleteAclsFilter::default().with_resource_type_filter(1).with_operation(1).with_permission_type(1);
    let any = any.with_pattern_type_filter(1).with_resource_name_filter(None).with_host_filter(None);
    let filters = vec![any.with_principal_filter(Some(principal.into()))];
    admin::delete_acls(cx, DeleteAclsRequest::default().with_filters(filters)).await.filter_results[0]
        .matching_acls
        .len()
}

/// Whether a role may consume and produce the topic `t`, and use the group `g`.
async fn access(cx: &Context, role: &str) -> [bool; 3] {
    let client = as_role(cx, role).await;
    let topic = topic_name(&cx.namespace, "t").unwrap();
    [client.allows_topic(Consume, &topic), client.allows_topic(Produce, &topic), client.allows_group("g")]
}

#[tokio::test]
async fn grants_open_a_group_until_an_acl_covers_it_and_a_denial_overrides_them() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    assert_eq!(
        create(&as_role(cx, "new").await, vec![read_topic()]).await,
        [ClusterAuthorizationFailed.code()]
    );
    assert_eq!(create(cx, vec![read_topic()]).await, [0]);
    assert_eq!([access(cx, "new").await, access(cx, "consumer").await], [[true, false, true]; 2]);

    assert_eq!(
        create(cx, vec![read_topic().with_resource_type(GROUP).with_resource_name("g".into())]).await,
        [0]
    );
    assert_eq!(
        [access(cx, "new").await, access(cx, "consumer").await],
        [[true, false, true], [true, false, false]]
    );
    assert_eq!(delete_all_of(cx, "User:new").await, 2);
    assert_eq!([access(cx, "new").await, access(cx, "consumer").await], [[false; 3], [true, false, true]]);

    let denial = read_topic().with_principal("User:*".into()).with_permission_type(DENY);
    assert_eq!(create(cx, vec![denial.with_resource_pattern_type(PREFIXED)]).await, [0]);
    assert_eq!([access(cx, "consumer").await, access(cx, "admin").await], [[false, false, true], [true; 3]]);
    // The grant on the namespace and the one on the subscription `s`.
    assert_eq!((delete_all_of(cx, "User:consumer").await, access(cx, "consumer").await), (2, [false; 3]));
}

#[tokio::test]
async fn the_wildcard_and_bare_names_leave_out_the_users_of_other_tenants() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    let write = read_topic().with_operation(code(Operation::Write)).with_principal("User:*".into());
    assert_eq!(create(cx, vec![read_topic(), write]).await, [0; 2]);
    assert_eq!(
        [access(cx, "user:own/new").await, access(cx, "user:other/new").await],
        [[true; 3], [false; 3]]
    );
}

#[tokio::test]
async fn invalid_acls_are_refused() {
    let cluster = TestCluster::new(1);
    let invalid = vec![
        read_topic().with_host("127.0.0.1".into()),
        read_topic().with_principal("Group:a".into()),
        read_topic().with_resource_name("".into()),
        read_topic().with_resource_type(4),
        read_topic().with_resource_pattern_type(2),
        read_topic().with_operation(1),
    ];
    assert_eq!(create(&start(&cluster).await, invalid).await, [InvalidRequest.code(); 6]);
}
