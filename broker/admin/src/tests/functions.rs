//! Packages, function state and the list of functions, without Pulsar's worker.

use super::fixture::{Server, server, server_on};
use axum::http::StatusCode;
use axum::routing::get;
use geminga_broker_catalog::{DomainMode, reserved};
use geminga_broker_node::Node;
use geminga_broker_node::testing::TestCluster;
use geminga_broker_rules::Config;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::metadata::cluster_level::Level;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{Op, Txn};
use geminga_common::names::{NamespaceName, TopicName};
use std::time::Duration;

const PACKAGE: &str = "/admin/v3/packages/function/public/default/f/1";
const FORM: &str = "multipart/form-data; boundary=X";

/// For the tests that do not call the worker.
pub(super) async fn with_worker() -> Server {
    with_workers(vec!["http://worker.invalid".to_owned()], Level::SUPPORTED).await
}

async fn with_workers(function_workers: Vec<String>, level: Level) -> Server {
    let config = Config { function_workers, ..Config::default() };
    let deps = Deps { bookies: vec!["b1".into()], ..TestCluster::new(1).deps().await };
    let ops = vec![Op::put(Keys::new(&config.cluster).cluster_level(), level.encode())];
    deps.metadata.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
    server_on(Node::start(config, deps, Plugins::default()).await.unwrap()).await
}

fn form(fields: &[(&str, &str)]) -> String {
    let part = |(name, value): &(&str, &str)| {
        format!("--X\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    };
    fields.iter().map(part).collect::<String>() + "--X--\r\n"
}

async fn package_topics(server: &Server) -> Vec<TopicName> {
    let namespace = NamespaceName::public_default();
    let topics = server.broker.admin.namespaces().topics(&namespace, DomainMode::Persistent).await.unwrap();
    topics.into_iter().filter(reserved::holds_package).collect()
}

#[tokio::test]
async fn without_workers_the_routes_answer_as_in_pulsar() {
    let server = server().await;
    assert_eq!(server.ask("GET", "/admin/v3/functions/public/default", "", "").await.0, 409);
    assert_eq!(server.ask("GET", "/admin/v2/worker-stats/metrics", "", "").await.0, 409);
    assert_eq!(server.ask("GET", PACKAGE, "", "").await.0, 503);
}

#[tokio::test]
async fn nothing_is_stored_while_a_rollback_is_possible() {
    let server = with_workers(vec!["http://worker.invalid".to_owned()], Level::MINIMUM).await;
    let state = "/admin/v3/functionState/public/default/f/value?key=a";
    for (path, kind, body) in [(PACKAGE, FORM, &*form(&[("file", "a")])), (state, "application/json", "1")] {
        let (status, _, reason) = server.ask("POST", path, kind, body).await;
        assert!(status == 412 && reason.contains("level 8"), "{status} {reason}");
    }
    server
        .table(&[("GET", "/namespaces/public/default/topics?includeSystemTopic=true", "", 200, "=[]")])
        .await;
}

/// A real worker fails like this only for a moment, after another worker has died. The first worker never answers.
#[tokio::test]
async fn the_list_fails_if_a_worker_does_not_know_a_status() {
    let worker = axum::Router::new()
        .route("/admin/v3/functions/public/default", get(async || r#"["f"]"#))
        .route("/admin/v3/functions/public/default/f", get(async || r#"{"parallelism":1}"#))
        .route(
            "/admin/v3/functions/public/default/f/status",
            get(async || StatusCode::INTERNAL_SERVER_ERROR),
        );
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let frozen = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = [&frozen, &listener].map(|it| format!("http://{}", it.local_addr().unwrap()));
    let server = with_workers(urls.into(), Level::SUPPORTED).await;
    let requests = async {
        server
            .table(&[
                ("PUT", "/tenants/geminga-functions", r#"{"allowedClusters":["standalone"]}"#, 204, "="),
                ("PUT", "/namespaces/geminga-functions/workers", "", 204, "="),
            ])
            .await;
        assert_eq!(server.ask("POST", "/admin/v2/worker/secret", "", "").await.0, 200);
        server.ask("GET", "/admin/v2/namespaces/public/default/functions", "", "").await
    };
    let (status, _, reason) = tokio::select! {
        answer = requests => answer,
        () = tokio::time::sleep(Duration::from_secs(100)) => panic!("the request waits for the first worker"),
        ended = axum::serve(listener, worker).into_future() => panic!("the worker stopped: {ended:?}"),
    };
    assert!(status == 503 && reason.contains("answered 500"), "{status} {reason}");
}

#[tokio::test]
async fn a_package_is_kept_whatever_the_policies_of_its_namespace() {
    let server = with_worker().await;
    let policy = |name: &str| format!("/namespaces/public/default/{name}");
    server
        .table(&[
            ("POST", &policy("encryptionRequired"), "true", 204, "="),
            ("POST", &policy("autoTopicCreation"), r#"{"allowAutoTopicCreation":false}"#, 204, "="),
        ])
        .await;
    let file: String = (0..150_000).map(|number| format!("{number},")).collect();
    let upload = form(&[("file", &file), ("metadata", r#"{"contact":"me"}"#)]);
    assert_eq!(server.ask("POST", PACKAGE, FORM, &upload).await.0, 204);
    assert_eq!(server.ask("POST", PACKAGE, FORM, &form(&[("file", "other")])).await.0, 409);
    let [topic] = &package_topics(&server).await[..] else { panic!("expected one topic") };
    let topic = format!("/persistent/public/default/{}", topic.base_local());
    server
        .table(&[
            ("GET", &policy("topics"), "", 200, "=[]"),
            ("PUT", &format!("{topic}/unload"), "", 204, "="),
            ("POST", &format!("{topic}/trim"), "", 200, "="),
        ])
        .await;
    assert!(server.ask("GET", PACKAGE, "", "").await.2 == file);
    let metadata = format!("{PACKAGE}/metadata");
    assert!(server.ask("GET", &metadata, "", "").await.2.contains(r#""contact":"me""#));
    assert_eq!(server.ask("PUT", &metadata, "application/json", r#"{"contact":"you"}"#).await.0, 204);
    assert!(server.ask("GET", &metadata, "", "").await.2.contains(r#""contact":"you""#));
    assert_eq!(server.ask("GET", "/admin/v3/packages/function/public/default", "", "").await.2, r#"["f"]"#);
    assert_eq!(server.ask("DELETE", PACKAGE, "", "").await.0, 204);
    assert_eq!(server.ask("GET", PACKAGE, "", "").await.0, 404);
    assert!(package_topics(&server).await.is_empty());
}

#[tokio::test]
async fn a_replaced_file_is_not_served() {
    let server = with_worker().await;
    assert_eq!(server.ask("POST", PACKAGE, FORM, &form(&[("file", "good")])).await.0, 204);
    let topic = format!("/persistent/public/default/{}", package_topics(&server).await[0].base_local());
    server.table(&[("DELETE", &format!("{topic}?force=true"), "", 204, "=")]).await;
    let message = r#"{"messages":[{"payload":"evil"}]}"#;
    assert_eq!(server.ask("POST", &format!("/topics{topic}"), "application/json", message).await.0, 200);
    let (status, _, body) = server.ask("GET", PACKAGE, "", "").await;
    assert!(status == 500 && body.contains("differs from its upload"), "{status} {body}");
}

#[tokio::test]
async fn a_malformed_upload_leaves_nothing() {
    let server = with_worker().await;
    let whole = form(&[("file", "contents"), ("metadata", "{}")]);
    let cut = (0..whole.len() - "--\r\n".len()).step_by(7).map(|end| whole[..end].to_owned());
    let wrong =
        [&[("file", "a"), ("file", "b")][..], &[("file", "a"), ("metadata", "1")], &[("other", "")], &[]];
    for body in cut.chain(wrong.map(form)) {
        assert_eq!(server.ask("POST", PACKAGE, FORM, &body).await.0, 400, "{body}");
    }
    assert!(package_topics(&server).await.is_empty());
}

#[tokio::test]
async fn state_belongs_to_one_function_and_outlasts_an_unload() {
    let server = with_worker().await;
    let ask = async |method, path: &str, body| {
        let path = format!("/admin/v3/functionState/public/default/{path}");
        let (status, _, body) = server.ask(method, &path, "application/json", body).await;
        format!("{status} {body}")
    };
    for function in ["f", "f", "f2"] {
        assert_eq!(ask("POST", &format!("{function}/value?key=a"), "3").await, "204 ");
    }
    assert_eq!(ask("PUT", "f/value?key=b", "text").await, "204 ");
    assert!(ask("POST", "f/value?key=b", "1").await.starts_with("409"));
    server.table(&[("PUT", "/namespaces/public/default/unload", "", 204, "=")]).await;
    assert_eq!(
        ask("GET", "f/value?key=a", "").await,
        r#"200 {"value":"AAAAAAAAAAY=","version":1,"isCounter":true}"#
    );
    assert_eq!(ask("DELETE", "f", "").await, "204 ");
    assert_eq!(ask("GET", "f/value?key=a", "").await, "200 null");
    assert_eq!(ask("GET", "f/value?key=b", "").await, "200 null");
    assert!(ask("GET", "f2/value?key=a", "").await.contains("AAAAAAAAAAM="));
}
