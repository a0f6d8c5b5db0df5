//! Tests of the link over loopback sockets.
#![allow(clippy::disallowed_methods)] // certificate files and their dates

mod channels;

use super::*;
use crate::frame;
use bytes::Bytes;
use futures::future::BoxFuture;
use geminga_common::clock::SystemClock;
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::tasks::TaskGroup;
use geminga_common::tls::generate::{Authority, Issued};
use geminga_common::tls::{Settings, Stream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Echoes requests and streams, but never answers the request `hang`.
#[derive(Default)]
struct Echo(AtomicUsize);

impl Handler for Echo {
    fn request(&self, _: Service, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        self.0.fetch_add(1, Relaxed);
        Box::pin(async move { if request == "hang" { std::future::pending().await } else { Some(request) } })
    }

    fn stream(&self, _: Service, header: Bytes, stream: Stream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (read, mut write) = stream.into_split();
            tokio::io::copy(&mut (&header[..]).chain(read), &mut write).await.unwrap();
        })
    }
}

struct Peer {
    identity: Identity,
    handler: Arc<Echo>,
    tasks: TaskGroup,
    /// Keeps the port from being reused after the listener has closed.
    _reserved: TcpSocket,
}

async fn new_secret() -> Secret {
    Secret::load(&MemoryStore::new(SystemClock::shared()), &Keys::new("c1")).await.unwrap()
}

fn bound_socket(address: &str) -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address.parse().unwrap()).unwrap();
    socket
}

impl Peer {
    async fn start(tls: Option<LinkTls>) -> Self {
        let reserved = bound_socket("127.0.0.1:0");
        let address = reserved.local_addr().unwrap().to_string();
        let listener = bound_socket(&address).listen(128).unwrap();
        let identity = Identity { cluster: "c1".to_owned(), address, secret: new_secret().await, tls };
        let handler = Arc::new(Echo::default());
        let tasks = TaskGroup::new();
        serve(&Link::new(identity.clone()), listener, handler.clone(), 64, SystemClock::shared(), &tasks);
        Self { identity, handler, tasks, _reserved: reserved }
    }

    async fn ping_as(&self, identity: Identity) -> Result<Bytes, CallError> {
        Link::new(identity).request(Service::Control, &self.identity.address, b"ping", TIMEOUT).await
    }

    fn requests(&self) -> usize {
        self.handler.0.load(Relaxed)
    }
}

fn tls_of(dir: &Path, name: &str, trusted: &Authority, own: Issued) -> Option<LinkTls> {
    let ca = dir.join(format!("{name}.ca"));
    let pair = dir.join(name);
    std::fs::write(&ca, trusted.cert()).unwrap();
    std::fs::write(&pair, own.cert + &own.key).unwrap();
    let cluster_cert_file = pair.clone();
    let cluster_key_file = pair;
    LinkTls::load(&Settings {
        cluster_ca_file: ca,
        cluster_cert_file,
        cluster_key_file,
        ..Settings::default()
    })
    .unwrap()
}

#[tokio::test]
async fn brokers_that_start_together_get_the_same_secret() {
    let store = MemoryStore::new(SystemClock::shared());
    let keys = Keys::new("c1");
    let (first, second) = tokio::join!(Secret::load(&store, &keys), Secret::load(&store, &keys));
    let signature = first.unwrap().sign(b"m");
    assert!(second.unwrap().verifies(b"m", &signature));
    assert!(!new_secret().await.verifies(b"m", &signature));
}

#[tokio::test]
async fn requests_and_streams_pass_with_and_without_tls() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new("cluster", SystemTime::now()).unwrap();
    for tls in [None, tls_of(dir.path(), "node", &ca, ca.node("node", &["127.0.0.1"]).unwrap())] {
        let peer = Peer::start(tls).await;
        let link = Link::new(peer.identity.clone());
        let address = &peer.identity.address;
        for request in [vec![], vec![7; 3 << 20], vec![1]] {
            assert!(link.request(Service::Admin, address, &request, TIMEOUT).await.unwrap() == request);
        }
        let mut stream = link.open_stream(Service::Relay, address, b"head ").await.unwrap();
        let mut echo = [0; 9];
        stream.write_all(b"body").await.unwrap();
        stream.flush().await.unwrap();
        stream.read_exact(&mut echo).await.unwrap();
        assert_eq!(&echo, b"head body");
    }
}

#[tokio::test]
async fn a_peer_of_another_cluster_or_without_the_secret_is_refused() {
    let peer = Peer::start(None).await;
    let other_cluster = Identity { cluster: "c2".to_owned(), ..peer.identity.clone() };
    let other_secret = Identity { secret: new_secret().await, ..peer.identity.clone() };
    for (identity, expected) in [(other_cluster, "GM-5021"), (other_secret, "link secret")] {
        let result = peer.ping_as(identity).await;
        assert!(
            matches!(&result, Err(CallError::NotSent(reason)) if reason.contains(expected)),
            "{result:?}"
        );
    }
    let socket = TcpStream::connect(&peer.identity.address).await.unwrap();
    let error = peer.identity.connect(socket, "127.0.0.1:1", Service::Admin).await.err().unwrap();
    assert!(error.to_string().contains("leads to another broker"), "{error}");
    assert_eq!(peer.requests(), 0);
}

#[tokio::test]
async fn a_client_that_returns_the_servers_proof_is_disconnected() {
    let peer = Peer::start(None).await;
    let address = &peer.identity.address;
    let nonce = [0u8; 32];
    let hello =
        serde_json::json!({ "cluster": "c1", "address": address, "service": "admin", "nonce": nonce });
    let mut socket = TcpStream::connect(address).await.unwrap();
    frame::write(&mut socket, hello.to_string().as_bytes()).await.unwrap();
    let answer: serde_json::Value =
        serde_json::from_slice(&frame::read(&mut socket, 4096).await.unwrap()).unwrap();
    let proof: Vec<u8> = serde_json::from_value(answer["accepted"]["proof"].clone()).unwrap();
    frame::write(&mut socket, &proof).await.unwrap();
    let _may_be_closed = frame::write(&mut socket, b"ping").await;
    assert!(frame::read(&mut socket, 4096).await.is_err());
    assert_eq!(peer.requests(), 0);
}

#[tokio::test]
async fn with_tls_only_a_certificate_of_the_cluster_ca_gets_in() {
    let dir = tempfile::tempdir().unwrap();
    let [cluster, clients] =
        ["cluster", "clients"].map(|name| Authority::new(name, SystemTime::now()).unwrap());
    let own = cluster.node("node", &["127.0.0.1"]).unwrap();
    let peer = Peer::start(tls_of(dir.path(), "node", &cluster, own)).await;
    for tls in [None, tls_of(dir.path(), "client", &cluster, clients.client("admin").unwrap())] {
        let result = peer.ping_as(Identity { tls, ..peer.identity.clone() }).await;
        assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
    }
    assert_eq!(peer.requests(), 0);
}

#[tokio::test]
async fn only_a_closed_port_is_reported_as_refused() {
    let peer = Peer::start(None).await;
    let control = Link::new(peer.identity.clone());
    let address = &peer.identity.address;
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let short = Duration::from_millis(50);
    for address in [&silent.local_addr().unwrap().to_string(), address, "no port"] {
        let result = control.call(Service::Control, address, "hang".into(), short).await;
        assert!(
            matches!(result, Err(CallError::NotSent(_) | CallError::NoAnswer(_))),
            "{address}: {result:?}"
        );
    }
    assert_eq!(control.call(Service::Control, address, "ping".into(), TIMEOUT).await, Ok("ping".into()));
    peer.tasks.stop();
    assert_eq!(peer.tasks.join(TIMEOUT).await.len(), 0);
    // Let the runtime notice that the pooled connection was closed.
    tokio::task::yield_now().await;
    assert_eq!(
        control.call(Service::Control, address, "ping".into(), TIMEOUT).await,
        Err(CallError::Refused)
    );
}

#[tokio::test]
async fn control_requests_do_not_wait_for_other_requests() {
    let peer = Peer::start(None).await;
    let link = Link::new(peer.identity.clone());
    let address = &peer.identity.address;
    let services = std::iter::repeat_n(Service::Admin, 100).chain([Service::Control]);
    let stuck = services.map(|service| link.request(service, address, b"hang", 2 * TIMEOUT));
    let ping = async {
        while peer.requests() < 33 {
            tokio::task::yield_now().await;
        }
        link.request(Service::Control, address, b"ping", TIMEOUT).await
    };
    tokio::select! {
        results = futures::future::join_all(stuck) => panic!("{results:?}"),
        result = ping => assert_eq!(result, Ok("ping".into())),
    }
    assert_eq!(peer.requests(), 34, "32 admin requests are in progress at a time");
}
