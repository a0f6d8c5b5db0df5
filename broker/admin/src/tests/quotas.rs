//! The routes of rate policies, resource groups and tenant quotas.

use super::T;
use super::fixture::server;

#[tokio::test]
async fn a_dispatch_rate_is_inherited_from_the_nearest_level() {
    let s = server().await;
    let rate = |n: u32| format!(r#"{{"dispatchThrottlingRateInMsg":{n}}}"#);
    let namespace = "/namespaces/public/default/subscriptionDispatchRate";
    let topic = format!("{T}/t/subscriptionDispatchRate");
    let one = format!("{T}/t/s/dispatchRate");
    let applied = format!("{one}?applied=true");
    s.table(&[
        ("POST", &one, &rate(3), 404, "not found"),
        ("PUT", &format!("{T}/t"), "", 204, "="),
        ("GET", &applied, "", 200, r#""dispatchThrottlingRateInMsg":-1"#),
        ("POST", namespace, &rate(1), 204, "="),
        ("GET", &applied, "", 200, r#""dispatchThrottlingRateInMsg":1"#),
        ("GET", &format!("{topic}?applied=true"), "", 200, r#""dispatchThrottlingRateInMsg":1"#),
        ("POST", &topic, &rate(2), 204, "="),
        ("GET", &applied, "", 200, r#""dispatchThrottlingRateInMsg":2"#),
        ("GET", &one, "", 200, "="),
        ("POST", &one, &rate(3), 204, "="),
        ("POST", &one, r#"{"rate":4}"#, 400, "no field named rate"),
        ("POST", &format!("{one}?isGlobal=true"), &rate(4), 501, "global"),
        ("GET", &one, "", 200, r#""dispatchThrottlingRateInMsg":3"#),
        ("DELETE", &one, "", 204, "="),
        ("GET", &one, "", 200, "="),
        ("POST", &format!("{T}/t/dispatchRate"), &rate(5), 204, "="),
        ("POST", &format!("{T}/t/subscribeRate"), r#"{"subscribeThrottlingRatePerConsumer":2}"#, 204, "="),
        ("GET", &format!("{T}/t/subscribeRate"), "", 200, r#""ratePeriodInSecond":30"#),
        ("PUT", "/namespaces/public/n", r#"{"topicDispatchRate":{"c2":{}}}"#, 412, "names the cluster c2"),
        ("PUT", "/namespaces/public/n", r#"{"topicDispatchRate":{"standalone":{}}}"#, 204, "="),
    ])
    .await;
}

#[tokio::test]
async fn a_resource_group_is_merged_on_update_and_kept_while_in_use() {
    let s = server().await;
    let group = "/resourcegroups/g";
    let member = "/namespaces/public/default/resourcegroup";
    let merged =
        r#"={"publishRateInMsgs":5,"publishRateInBytes":-1,"dispatchRateInMsgs":7,"dispatchRateInBytes":-1}"#;
    s.table(&[
        ("GET", group, "", 404, "ResourceGroup does not exist"),
        ("POST", &format!("{member}/g"), "", 412, "ResourceGroup does not exist"),
        ("PUT", group, r#"{"publishRateInMsgs":5}"#, 204, "="),
        ("PUT", group, r#"{"publishRateInMsgs":null,"dispatchRateInMsgs":7}"#, 204, "="),
        ("PUT", group, r#"{"publishRate":1}"#, 400, "unknown field publishRate"),
        ("PUT", group, r#"{"publishRateInMsgs":"many"}"#, 400, "not a whole number"),
        ("PUT", "/resourcegroups/a%2Fb", "{}", 412, "name is not valid"),
        ("GET", group, "", 200, merged),
        ("GET", "/resourcegroups", "", 200, r#"=["g"]"#),
        ("GET", member, "", 200, "="),
        ("POST", &format!("{member}/g"), "", 204, "="),
        ("GET", member, "", 200, "=g"),
        ("PUT", "/namespaces/public/n", r#"{"resource_group_name":"g"}"#, 412, "super user"),
        ("DELETE", group, "", 412, "ResourceGroup is in use"),
        ("DELETE", member, "", 204, "="),
        ("DELETE", group, "", 204, "="),
        ("DELETE", group, "", 404, "ResourceGroup does not exist"),
    ])
    .await;
}

#[tokio::test]
async fn a_tenant_quota_is_validated_replaced_and_deleted_with_its_tenant() {
    let s = server().await;
    let tenant = "/tenants/a";
    let quota = "/tenants/a/quota";
    let info = r#"{"allowedClusters":["standalone"]}"#;
    s.table(&[
        ("POST", quota, "{}", 404, "Tenant does not exist"),
        ("GET", "/tenants/a/usage", "", 404, "Tenant does not exist"),
        ("PUT", tenant, info, 204, "="),
        ("GET", quota, "", 200, "={}"),
        ("POST", quota, r#"{"maxTopics":5,"maxConnections":null}"#, 204, "="),
        ("POST", quota, r#"{"maxTopics":5,"maxTopic":1}"#, 400, "unknown field maxTopic"),
        ("POST", quota, r#"{"maxTopics":0}"#, 400, "nonzero"),
        ("POST", quota, r#"{"maxTopics":-1}"#, 400, "nonzero"),
        ("POST", quota, "[]", 400, "invalid request body"),
        ("GET", quota, "", 200, r#"={"maxTopics":5}"#),
        ("POST", quota, r#"{"publishRateInBytes":9}"#, 204, "="),
        ("GET", quota, "", 200, r#"={"publishRateInBytes":9}"#),
        ("DELETE", quota, "", 204, "="),
        ("GET", quota, "", 200, "={}"),
        ("POST", quota, r#"{"maxTopics":5}"#, 204, "="),
        ("DELETE", tenant, "", 204, "="),
        ("PUT", tenant, info, 204, "="),
        ("GET", quota, "", 200, "={}"),
        ("PUT", "/namespaces/a/n", "", 204, "="),
        ("PUT", "/persistent/a/n/p/partitions", "3", 204, "="),
        ("GET", "/tenants/a/usage", "", 200, r#""storageSize":0,"offloadedStorageSize":0,"topics":3"#),
        ("POST", "/tenants/public/quota", r#"{"maxTopics":2}"#, 204, "="),
        ("PUT", &format!("{T}/p/partitions"), "3", 409, "GM-3011"),
    ])
    .await;
}
