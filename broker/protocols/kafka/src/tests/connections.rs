//! Frames, authentication and timeouts, through a socket.

use super::{context, create, start};
use crate::connection;
use crate::context::Context;
use crate::limits::IDLE_TIMEOUT;
use crate::listeners::Entrance;
use bytes::{Buf as _, Bytes};
use futures::future::BoxFuture;
use geminga_broker_auth::{AuthError, Authenticator, Credentials, Identity, Security};
use geminga_broker_node::Node;
use geminga_broker_node::testing::TestCluster;
use geminga_broker_rules::Config;
use geminga_broker_topic::loading::{Deps, Plugins};
use geminga_common::clock::Clock as _;
use geminga_common::connections::ConnectionLimiter;
use geminga_common::tasks::OnFailure;
use geminga_common::tls::Stream;
use kafka_protocol::ResponseError::*;
use kafka_protocol::messages::ApiKey;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

fn request(key: ApiKey, version: u8, id: i32, body: &[u8]) -> Vec<u8> {
    sized(&[&[0, key as u8, 0, version][..], &id.to_be_bytes(), &[0xff, 0xff], body].concat())
}

struct Client(TcpStream);

impl Client {
    async fn connect(cx: &Context) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let core = &cx.shared.core;
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (socket, address, permit) =
            ConnectionLimiter::new("test", 1).accept(&listener, &**core.clock()).await;
        let shared = cx.shared.clone();
        let ports = cx.ports.clone();
        core.tasks().spawn("connection", OnFailure::Log, async move {
            connection::serve((shared, ports), Stream::Plain(socket), Entrance::Plain, address, &permit)
                .await;
        });
        Self(client)
    }

    /// Sends bytes and returns the next frame, or `None` if the connection is closed.
    async fn exchange(&mut self, bytes: &[u8]) -> Option<Bytes> {
        self.0.write_all(bytes).await.ok()?;
        let size = tokio::time::timeout(Duration::from_secs(5), self.0.read_u32()).await.unwrap().ok()?;
        let mut frame = vec![0; size as usize];
        self.0.read_exact(&mut frame).await.unwrap();
        Some(frame.into())
    }

    async fn call(&mut self, key: ApiKey, version: u8, body: &[u8]) -> Option<Bytes> {
        Some(self.exchange(&request(key, version, 0, body)).await?.slice(4..))
    }

    async fn handshake(&mut self, version: u8, mechanism: &str) -> i16 {
        self.call(ApiKey::SaslHandshake, version, &sized(mechanism.as_bytes())[2..]).await.unwrap().get_i16()
    }

    /// Returns the error code and the session lifetime.
    async fn log_in(&mut self, mechanism: &str, message: &str) -> (i16, i64) {
        assert_eq!(self.handshake(1, mechanism).await, 0);
        let mut response = self.call(ApiKey::SaslAuthenticate, 1, &sized(message.as_bytes())).await.unwrap();
        (response.get_i16(), response.slice(response.len() - 8..).get_i64())
    }

    /// Whether the list of topics has `orders`, or `None` if the connection is closed.
    async fn sees_orders(&mut self) -> Option<bool> {
        Some(self.call(ApiKey::Metadata, 0, &[0; 4]).await?.windows(6).any(|bytes| bytes == b"orders"))
    }

    /// Skips time until the broker closes the connection.
    #[allow(clippy::disallowed_methods)] // only tests may pause the clock
    async fn time_until_closed(mut self) -> Duration {
        tokio::time::pause();
        let started = tokio::time::Instant::now();
        tokio::time::timeout(2 * IDLE_TIMEOUT, self.0.read_u8()).await.unwrap().unwrap_err();
        tokio::time::resume();
        started.elapsed()
    }
}

async fn without_authentication(cluster: &TestCluster) -> Context {
    context(cluster.start(Config::default()).await.core, "public/default").await
}

#[tokio::test]
async fn a_bad_frame_closes_only_its_own_connection() {
    let cluster = TestCluster::new(1);
    let cx = &without_authentication(&cluster).await;
    let mut bystander = Client::connect(cx).await;
    for frame in [
        b"GET ".to_vec(),
        vec![0xff; 4],
        sized(&[]),
        sized(&[0, 3, 0]),
        vec![0, 2, 0, 0, 0, ApiKey::ApiVersions as u8],
        request(ApiKey::WriteTxnMarkers, 1, 0, &[0; 8]),
        request(ApiKey::Produce, 2, 0, &[0; 10]),
        request(ApiKey::Metadata, 1, 0, &[0x7f, 0xff, 0xff, 0xff]),
        request(ApiKey::Metadata, 12, 0, &[0, 0xff, 0xff, 0xff, 0xff, 0x0f]),
        request(ApiKey::Metadata, 1, 0, &[0, 0, 0, 1, 0, 1, 0xff]),
    ] {
        assert_eq!(Client::connect(cx).await.exchange(&frame).await, None, "{frame:?}");
    }
    let mut versions = bystander.call(ApiKey::ApiVersions, 99, b"unknown").await.unwrap();
    assert_eq!(versions.get_i16(), UnsupportedVersion.code());
    assert_eq!(6 * versions.get_i32() as usize, versions.len());
    assert_eq!(bystander.sees_orders().await, Some(false));
}

#[tokio::test]
async fn pipelined_requests_of_any_size_are_answered_in_order() {
    let cluster = TestCluster::new(1);
    let cx = &without_authentication(&cluster).await;
    let produce = |id, bytes| {
        let head = [0xff, 0xff, 0, 1, 0, 0, 9, 0, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 1, 0, 0, 0, 0];
        request(ApiKey::Produce, 3, id, &[&head[..], &sized(&vec![0; bytes])].concat())
    };
    let frames = (0..200).map(|id| match id {
        100 => produce(id, 8 << 20),
        _ if id % 7 == 0 => request(ApiKey::Metadata, 0, id, &[0; 4]),
        _ => produce(id, (id * id * 3) as usize),
    });
    let mut client = Client::connect(cx).await;
    client.0.write_all(&frames.collect::<Vec<_>>().concat()).await.unwrap();
    for id in 0..200 {
        assert_eq!(client.exchange(&[]).await.unwrap().get_i32(), id);
    }
    let reserve = cx.shared.core.receive_budget().reserve();
    let _exhausted = reserve.try_take(reserve.limit()).unwrap();
    assert!(client.exchange(&produce(0, 1 << 20)).await.is_some());
    assert_eq!(client.exchange(&produce(0, 8 << 20)).await, None);
}

#[tokio::test]
async fn silent_stalled_and_idle_clients_are_disconnected() {
    let cluster = TestCluster::new(1);
    let cx = &without_authentication(&cluster).await;
    assert!(Client::connect(cx).await.time_until_closed().await < IDLE_TIMEOUT / 2);
    for unfinished in [&[0, 1, 0, 0, 0, 3][..], &[]] {
        let mut client = Client::connect(cx).await;
        client.exchange(&[&request(ApiKey::ApiVersions, 0, 0, &[]), unfinished].concat()).await.unwrap();
        assert_eq!(client.time_until_closed().await >= IDLE_TIMEOUT, unfinished.is_empty());
    }
}

#[tokio::test]
async fn sasl_sets_the_role_and_the_namespace_once() {
    let cluster = TestCluster::new(1);
    let cx = &start(&cluster).await;
    create(cx, "orders", 1, &[]).await;
    assert_eq!(Client::connect(cx).await.sees_orders().await, None);
    assert_eq!(Client::connect(cx).await.handshake(1, "GSSAPI").await, UnsupportedSaslMechanism.code());
    let early = Client::connect(cx).await.call(ApiKey::SaslAuthenticate, 0, &[0; 4]).await;
    assert_eq!(early.unwrap().get_i16(), IllegalSaslState.code());
    for (mechanism, message, sees) in [
        ("PLAIN", "\0own/ns\0consumer", Some(true)),
        ("PLAIN", "own/ns\0own/ns\0token:consumer", Some(true)),
        ("PLAIN", "\0other/ns\0consumer", Some(false)),
        ("PLAIN", "\0own/ns\0nobody", Some(false)),
        ("PLAIN", "admin\0own/ns\0nobody", None),
        ("PLAIN", "\0own/ns/user\0wrong", None),
        ("PLAIN", "\0/\0consumer", None),
        ("PLAIN", "consumer", None),
        ("OAUTHBEARER", "n,a=consumer,\x01auth=Bearer consumer\x01\x01", Some(true)),
        ("OAUTHBEARER", "n,,\x01auth=Bearer consumer\x01namespace=other/ns\x01\x01", Some(false)),
        ("OAUTHBEARER", "n,,\x01auth=Basic consumer\x01\x01", None),
    ] {
        let mut client = Client::connect(cx).await;
        let error = sees.map_or(SaslAuthenticationFailed.code(), |_| 0);
        assert_eq!(
            (client.log_in(mechanism, message).await.0, client.sees_orders().await),
            (error, sees),
            "{message:?}"
        );
    }
    for change in ["\0own/ns\0admin", "\0other/ns\0consumer"] {
        let mut client = Client::connect(cx).await;
        client.handshake(0, "PLAIN").await;
        assert_eq!(client.exchange(&sized(b"\0own/ns\0consumer")).await, Some(Bytes::new()));
        assert_eq!(client.sees_orders().await, Some(true));
        assert_eq!(client.log_in("PLAIN", change).await.0, SaslAuthenticationFailed.code());
    }
}

/// A token is its expiry time.
#[derive(Default)]
struct ExpiringTokens {
    is_key_removed: AtomicBool,
}

impl Authenticator for ExpiringTokens {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
    ) -> BoxFuture<'a, Result<Identity, AuthError>> {
        Box::pin(std::future::ready(match credentials {
            Credentials::Token(token) if self.version() == 0 => {
                Ok(Identity { role: "role".into(), expires_ms: String::from_utf8_lossy(token).parse().ok() })
            }
            _ => Err(AuthError::Refused("unknown key")),
        }))
    }

    fn version(&self) -> u64 {
        self.is_key_removed.load(SeqCst).into()
    }
}

#[tokio::test]
async fn a_connection_ends_with_its_latest_token_or_its_key() {
    let cluster = TestCluster::new(1);
    let tokens = Arc::new(ExpiringTokens::default());
    let security = Some(Security { authenticator: tokens.clone(), roles: Default::default() });
    let core =
        Node::start(Config::default(), Deps { security, ..cluster.deps().await }, Plugins::default()).await;
    let cx = &context(core.unwrap().core().clone(), "public/default").await;
    let token = |seconds: u64| format!("\0public/default\0{}", cluster.clock.wall_ms() + 1000 * seconds);
    let mut expiring = Client::connect(cx).await;
    let mut renewed = Client::connect(cx).await;
    for client in [&mut renewed, &mut expiring] {
        assert!(matches!(client.log_in("PLAIN", &token(30)).await, (0, 1..=30_000)));
    }
    assert_eq!(renewed.log_in("PLAIN", &token(9000)).await.0, 0);
    cluster.clock.jump(Duration::from_secs(30));
    assert!(expiring.time_until_closed().await < IDLE_TIMEOUT / 2);
    assert_eq!(renewed.sees_orders().await, Some(false));
    tokens.is_key_removed.store(true, SeqCst);
    assert!(renewed.time_until_closed().await < IDLE_TIMEOUT / 2);
}
