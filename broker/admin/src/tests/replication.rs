//! The routes of clusters, and of the policies that name them.

use super::T;
use super::fixture::server;

const WEST: &str = r#"{"brokerServiceUrl":"pulsar://127.0.0.1:1"}"#;

#[tokio::test]
async fn a_cluster_record_is_validated() {
    let with = |more: &str| WEST.replace('}', &format!(",{more}}}"));
    let defaults = with(r#""serviceUrl":"","peerClusterNames":null,"brokerClientTlsKeyStoreType":"JKS""#);
    let s = server().await;
    s.table(&[
        ("PUT", "/clusters/standalone", WEST, 409, "replication_name"),
        ("PUT", "/clusters/a+b", WEST, 412, "not a valid cluster name"),
        ("PUT", "/clusters/west", "{}", 400, "brokerServiceUrl is required"),
        ("PUT", "/clusters/west", &with(r#""serviceUrl":"ftp://a""#), 400, "serviceUrl must"),
        ("PUT", "/clusters/west", &with(r#""authenticationPlugin":"Sasl""#), 400, "authenticationPlugin"),
        ("PUT", "/clusters/west", &with(r#""tlsAllowInsecureConnection":true"#), 501, "tlsAllowInsecure"),
        ("POST", "/clusters/west", WEST, 404, "does not exist"),
        ("PUT", "/clusters/west", &defaults, 204, "="),
        ("PUT", "/clusters/west", WEST, 409, "already exists"),
        ("POST", "/clusters/west", &with(r#""listenerName":"wan""#), 204, "="),
        ("GET", "/clusters/west", "", 200, r#""listenerName":"wan""#),
        ("GET", "/clusters", "", 200, r#"=["standalone","west"]"#),
        ("DELETE", "/clusters/west", "", 204, "="),
        ("DELETE", "/clusters/west", "", 404, "does not exist"),
    ])
    .await;
}

#[tokio::test]
async fn only_allowed_clusters_are_used_and_used_ones_stay_allowed() {
    let own = r#"["standalone"]"#;
    let both = r#"["standalone","west"]"#;
    let topic = format!("{T}/t/replication");
    let tenant = |clusters| format!(r#"{{"allowedClusters":{clusters}}}"#);
    let at = |policy| format!("/namespaces/public/default/{policy}");
    let s = server().await;
    s.table(&[
        ("PUT", "/clusters/west", WEST, 204, "="),
        ("PUT", &format!("{T}/t"), "", 204, "="),
        ("POST", &at("replication"), both, 403, "for tenant [public]"),
        ("POST", &topic, both, 403, "for tenant [public]"),
        ("PUT", "/namespaces/public/new", &format!(r#"{{"replication_clusters":{both}}}"#), 403, "[west]"),
        ("POST", "/tenants/public", &tenant(both), 204, "="),
        ("POST", &at("replication"), r#"["west"]"#, 412, "must include this cluster"),
        ("POST", &topic, both, 204, "="),
        ("GET", &topic, "", 200, both),
        ("POST", "/tenants/public", &tenant(own), 409, "must stay allowed"),
        ("POST", &at("allowedClusters"), own, 409, "must stay allowed"),
        ("DELETE", "/clusters/west", "", 412, "public/default"),
        ("DELETE", &topic, "", 204, "="),
        ("GET", &format!("{topic}?applied=true"), "", 200, own),
        ("POST", &at("allowedClusters"), own, 200, "="),
        ("POST", &at("replication"), both, 403, "for the namespace"),
    ])
    .await;
}
