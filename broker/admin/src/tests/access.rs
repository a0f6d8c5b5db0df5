//! Tries every route as every kind of caller, on its own and on another tenant, and compares the result with
//! `access_table.txt`.

use super::fixture::{Server, server, server_on};
use super::routing::{checks_by_itself, request_for};
use crate::route::Route;
use crate::routing::table::ROUTES;
use geminga_broker_node::testing::TestCluster;
use geminga_broker_node::testing::auth::{CALLERS, Caller, Level, secure_node};
use geminga_broker_topic::loading::Plugins;
use geminga_common::names::NamespaceName;
use std::collections::{BTreeMap, BTreeSet};

/// The written table: the level of each row name.
fn table() -> BTreeMap<String, Level> {
    use Level::*;
    let levels = [
        Public,
        AnyRole,
        AnyClient,
        NamespaceClient,
        NamespaceSubscriber,
        Client,
        Producer,
        Consumer,
        Subscriber,
        TenantAdmin,
        SuperUser,
    ];
    let rows =
        include_str!("access_table.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|row| {
        let (level, name) = row.split_once(' ').unwrap();
        (name.trim().to_owned(), *levels.iter().find(|known| format!("{known:?}") == level).expect(row))
    })
    .collect()
}

fn checked_routes() -> impl Iterator<Item = &'static Route> {
    ROUTES.iter().filter(|route| !checks_by_itself(route))
}

/// A route's method and pattern, with the abbreviations that the table explains.
fn row_name(route: &Route) -> String {
    let path = route
        .pattern
        .to_string()
        .replace("/registry/{tenant}/{namespace}", "REGISTRY")
        .replace("/admin/v2/scalable/{tenant}/{namespace}", "SCALABLE")
        .replace("/admin/v2/namespaces/{tenant}/{namespace}", "NAMESPACE")
        .replace("/admin/v2/{domain:persistent|non-persistent}/{tenant}/{namespace}/{topic}", "TOPIC");
    let path = path.split_once("{policy:").map_or(path.clone(), |(start, _)| format!("{start}{{policy}}"));
    format!("{} {path}", route.method.as_ref().map_or("ANY", |method| method.as_str()))
}

fn headers(caller: &Caller) -> String {
    match caller.proxy {
        Some(proxy) => format!("authorization: Bearer {proxy}\r\nx-original-principal: {}\r\n", caller.role),
        None => format!("authorization: Bearer {}\r\n", caller.role),
    }
}

async fn secure_server() -> Server {
    server_on(secure_node(&TestCluster::new(1), Plugins::default()).await).await
}

/// The state that shows whether a handler has run. It includes the grants, which later requests depend on.
fn state(server: &Server) -> impl PartialEq + use<> {
    let admin = &server.broker.admin;
    let tenants = ["own/ns", "other/ns"].map(|name| {
        let name = NamespaceName::parse(name).unwrap();
        let has_topics = admin.loaded_topics().iter().any(|topic| *topic.name().namespace() == name);
        (admin.namespaces().tenant(name.tenant()), admin.namespaces().policies(&name), has_topics)
    });
    (tenants, server.is_shutdown_requested())
}

#[test]
fn the_table_has_exactly_one_row_for_each_route() {
    let rows: BTreeSet<_> = table().into_keys().collect();
    let routes: BTreeSet<_> = checked_routes().map(row_name).collect();
    let describe = |route: &Route| format!("{} needs {}", row_name(route), route.permission);
    let missing: Vec<_> =
        checked_routes().filter(|route| !rows.contains(&row_name(route))).map(describe).collect();
    assert!(missing.is_empty(), "add rows to access_table.txt for:\n{}", missing.join("\n"));
    assert_eq!(rows.difference(&routes).collect::<Vec<_>>(), [""; 0], "rows without a route");
}

#[tokio::test]
async fn every_route_allows_exactly_the_callers_in_the_table() {
    let mut server = secure_server().await;
    let table = table();
    let initial = state(&server);
    for (route, tenant) in checked_routes().flat_map(|route| [(route, "own"), (route, "other")]) {
        let level = table[&row_name(route)];
        // The first template has the persistent domain, on which the topic grants are.
        let names = [("{tenant}", tenant), ("{namespace}", "ns"), ("{topic}", "t"), ("{subscription}", "s")];
        let template = names
            .iter()
            .fold(route.pattern.templates().remove(0), |path, (name, value)| path.replace(name, value));
        let (method, path) = request_for(route, &template).unwrap();
        let (status, head, _) = server.ask_with(method.as_str(), &path, "", "").await;
        let is_challenged = status == 401 && head.contains("www-authenticate: bearer");
        assert_eq!(is_challenged, level != Level::Public, "{method} {path} without credentials: {status}");
        for caller in CALLERS {
            let (status, _, body) = server.ask_with(method.as_str(), &path, &headers(caller), "").await;
            let is_denied = status == 403 && body.contains("GM-7002");
            assert!(
                status != 401 && is_denied != caller.may(level, tenant),
                "{method} {path} as {caller:?}: {status} {body}"
            );
            if state(&server) != initial {
                assert!(!is_denied, "{method} {path} ran its handler");
                server = secure_server().await;
            }
        }
    }
}

#[tokio::test]
async fn encoded_and_relative_paths_do_not_reach_another_tenant() {
    let server = secure_server().await;
    let long = format!("own/ns/{}", "x".repeat(10_000));
    for path in [
        "own/../other/ns/t",
        "own/ns/../../other/ns/t",
        "own/%2e%2e/t",
        "own%2f..%2fother/ns/t",
        "own/ns%2f..%2f..%2fother%2fns/t",
        "/other//ns/t",
        "%6fther/ns/t",
        "OWN/ns/t",
        "own%00/ns/t",
        "own%0d%0a/ns/t",
        "own%e2%80%ae/ns/t",
        &long,
    ] {
        let path = format!("/admin/v2/persistent/{path}");
        let (status, _, body) = server.ask_with("PUT", &path, "authorization: Bearer admin\r\n", "").await;
        assert!([400, 403, 404, 412].contains(&status), "{path}: {status} {body}");
    }
    assert!(server.broker.admin.loaded_topics().is_empty());
}

#[tokio::test]
async fn a_revocation_on_the_wrong_level_is_refused_and_lists_include_inherited_grants() {
    let server = server().await;
    let namespace = "/namespaces/public/default/permissions";
    let topic = "/persistent/public/default/p";
    let at = |suffix: &str| format!("{topic}{suffix}");
    server
        .table(&[
            ("POST", &format!("{namespace}/app"), r#"["consume"]"#, 204, "="),
            ("POST", &at("/permissions/w"), r#"["produce"]"#, 204, "="),
            ("POST", &at("-partition-1/permissions/w"), r#"["consume"]"#, 204, "="),
            ("GET", &at("-partition-0/permissions"), "", 200, r#"={"app":["consume"],"w":["produce"]}"#),
            ("DELETE", &at("-partition-0/permissions/w"), "", 412, "partitioned topic"),
            ("DELETE", &format!("{namespace}/w"), "", 412, "grants on its topics"),
            ("DELETE", &at("/permissions/app"), "", 412, "namespace"),
            ("DELETE", &at("/permissions/w"), "", 204, "="),
            ("GET", &at("-partition-1/permissions"), "", 200, r#"={"app":["consume"]}"#),
            ("DELETE", &at("/permissions/w"), "", 204, "="),
        ])
        .await;
}

#[tokio::test]
async fn ambiguous_credentials_are_refused() {
    let server = secure_server().await;
    for headers in [
        "authorization: Bearer admin\r\nx-original-principal: root\r\n",
        "authorization: Bearer root-proxy\r\n",
        "authorization: Bearer root-proxy\r\nx-original-principal: root\r\nx-original-principal: nobody\r\n",
        "authorization: Bearer root\r\nauthorization: Bearer nobody\r\n",
        "authorization: root\r\n",
    ] {
        assert_eq!(server.ask_with("GET", "/admin/v2/tenants", headers, "").await.0, 401, "{headers}");
    }
}
