//! The HTTP server on a loopback port, on a core with in-memory bookies and metadata.

use crate::server::HttpServer;
use bytes::Bytes;
use futures::FutureExt as _;
use geminga_broker_node::Node;
use geminga_broker_node::testing::{TestCluster, TestNode, topic};
use geminga_broker_rules::Config;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::clock::ManualClock;
use geminga_common::connections::{ConnectionLimits, PortLimiters};
use geminga_common::ids::Position;
use geminga_common::rng::Rng;
use geminga_common::tasks::OnFailure;
use geminga_offload::Tier;
use geminga_offload::blob::sim::{Faults, SimBlobs};
use serde_json::Value;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A running server. Dropping it stops the server and its core.
pub(super) struct Server {
    pub(super) port: u16,
    pub(super) broker: TestNode,
}

/// Starts a server that allows every request.
pub(super) async fn server() -> Server {
    server_with(|_| {}).await
}

pub(super) async fn server_with(change: fn(&mut Deps)) -> Server {
    let mut deps = Deps { bookies: vec!["b1".into()], ..TestCluster::new(1).deps().await };
    change(&mut deps);
    server_on(Node::start(Config::default(), deps, Plugins::default()).await.unwrap()).await
}

/// Stops the clock at 1000 ms since 1970.
pub(super) fn stopped_clock(deps: &mut Deps) {
    deps.clock = Arc::new(ManualClock::at_wall_ms(1000));
}

/// Adds an in-memory object store, whose driver is `aws-s3`.
pub(super) fn object_store(deps: &mut Deps) {
    let blobs = Arc::new(SimBlobs::new(Faults::default()));
    let clock = deps.clock.clone();
    deps.tier = Some(Tier::over(blobs, Default::default(), "standalone", clock, Rng::seeded(1), &deps.tasks));
}

pub(super) async fn server_on(node: Arc<Node>) -> Server {
    Server::start(node, ConnectionLimits::NONE).await
}

impl Drop for Server {
    fn drop(&mut self) {
        self.broker.core.tasks().stop();
    }
}

impl Server {
    pub(super) async fn start(node: Arc<Node>, limits: ConnectionLimits) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let core = node.core();
        let amqp = geminga_broker_amqp::AmqpServer::start(core);
        let server = HttpServer::new(node.clone(), "memory", PortLimiters::new(limits), amqp);
        core.tasks().spawn("http", OnFailure::Log, server.serve(vec![listener.into()], core.tasks().token()));
        Self { port, broker: TestNode::new(node) }
    }

    /// Publishes `count` entries of one message each to a topic in `public/default`.
    pub(super) async fn publish(&self, local: &str, count: usize) -> Vec<Position> {
        self.broker.publish(&topic(local), vec![Bytes::from_static(b"m"); count]).await
    }

    /// The backlog of a subscription of the topic with this admin path, in entries.
    pub(super) async fn backlog(&self, topic: &str, subscription: &str) -> u64 {
        let (_, _, body) = self.ask("GET", &format!("/admin/v2{topic}/stats"), "", "").await;
        let stats: Value = serde_json::from_str(&body).unwrap();
        stats["subscriptions"][subscription]["msgBacklog"].as_u64().expect(&body)
    }

    pub(super) fn is_shutdown_requested(&self) -> bool {
        self.broker.core.shutdown_requested().now_or_never().is_some()
    }

    /// Sends a request. Returns the status, the response head in lower case, and the body.
    pub(super) async fn ask(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        body: &str,
    ) -> (u16, String, String) {
        let kind = if kind.is_empty() { String::new() } else { format!("content-type: {kind}\r\n") };
        self.ask_with(method, path, &kind, body).await
    }

    /// Like [`Self::ask`], with header lines that each end in CR LF.
    pub(super) async fn ask_with(
        &self,
        method: &str,
        path: &str,
        headers: &str,
        body: &str,
    ) -> (u16, String, String) {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let size = body.len();
        let text = format!(
            "{method} {path} HTTP/1.1\r\nhost: h\r\nconnection: close\r\n{headers}content-length: {size}\r\n\r\n{body}"
        );
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let answer = String::from_utf8_lossy(&answer).into_owned();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), head.to_lowercase(), body.to_owned())
    }

    /// Checks rows of method, path, body, expected status and expected text. The response must contain the
    /// text, or equal it if the text starts with `=`.
    pub(super) async fn table(&self, rows: &[(&str, &str, &str, u16, &str)]) {
        for (method, path, body, status, wanted) in rows {
            let path =
                if path.starts_with("/lookup") { (*path).to_owned() } else { format!("/admin/v2{path}") };
            let kind = if body.is_empty() { "" } else { "application/json" };
            let (got, _, text) = self.ask(method, &path, kind, body).await;
            assert_eq!(got, *status, "{method} {path} {body} answered {text}");
            let whole = wanted.strip_prefix('=');
            assert!(
                whole.map_or(text.contains(wanted), |w| text == w),
                "{method} {path} {body}: {text} is not {wanted}"
            );
        }
    }
}
