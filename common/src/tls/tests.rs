//! Handshakes over real sockets, with generated certificates.
#![allow(clippy::disallowed_methods)] // real files and sockets

use super::generate::{Authority, Issued};
use super::*;
use std::time::SystemTime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

struct Files(tempfile::TempDir);

impl Files {
    fn write(&self, name: &str, contents: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, contents).unwrap();
        path
    }

    fn pair(&self, name: &str, issued: Result<Issued, generate::Error>) -> KeyPairFiles {
        let Issued { cert, key } = issued.unwrap();
        KeyPairFiles {
            cert: self.write(&format!("{name}.pem"), &cert),
            key: self.write(&format!("{name}.key"), &key),
        }
    }
}

/// Files, a CA, the path of its certificate, and a server certificate for `localhost`.
fn setup() -> (Files, Authority, PathBuf, KeyPairFiles) {
    let files = Files(tempfile::tempdir().unwrap());
    let ca = Authority::new("ca", SystemTime::now()).unwrap();
    let ca_file = files.write("ca.pem", &ca.cert());
    let server = files.pair("server", ca.server("s", &["localhost"]));
    (files, ca, ca_file, server)
}

/// The server's and the client's end of a new connection, or `None` if either refuses the handshake.
async fn handshake(acceptor: &Acceptor, connector: &Connector, host: &str) -> Option<(Stream, Stream)> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (server, _) = listener.accept().await.unwrap();
    let (server, client) = tokio::join!(acceptor.accept(server), connector.connect(host, client));
    server.ok().zip(client.ok())
}

#[tokio::test]
async fn only_a_valid_client_certificate_of_the_ca_gives_an_identity() {
    let (files, ca, ca_file, server) = setup();
    let required = Acceptor::load(&server, &ClientAuth::Required(ca_file.clone()), &[]).unwrap();
    let optional = Acceptor::load(&server, &ClientAuth::Optional(ca_file.clone()), &[]).unwrap();
    let connector = |own: Option<&KeyPairFiles>| Connector::load(&ca_file, own, &[]).unwrap();

    let alice = connector(Some(&files.pair("alice", ca.client("alice,CN=admin"))));
    let (accepted, _) = handshake(&required, &alice, "localhost").await.unwrap();
    assert_eq!(accepted.peer_certificate().unwrap().common_name.unwrap(), "alice,CN=admin");
    assert!(handshake(&required, &connector(None), "localhost").await.is_none());
    assert!(
        handshake(&optional, &connector(None), "localhost").await.unwrap().0.peer_certificate().is_none()
    );

    let other_ca = Authority::new("ca", SystemTime::now()).unwrap();
    for (what, issued) in
        [("other CA", other_ca.client("alice")), ("server", ca.server("alice", &["localhost"]))]
    {
        let own = files.pair("bad", issued);
        assert!(handshake(&optional, &connector(Some(&own)), "localhost").await.is_none(), "{what}");
    }
}

#[tokio::test]
async fn an_expired_client_certificate_is_refused() {
    let (files, _, ca_file, server) = setup();
    let old = Authority::new("old", SystemTime::UNIX_EPOCH + Duration::from_secs(1 << 20)).unwrap();
    let acceptor =
        Acceptor::load(&server, &ClientAuth::Optional(files.write("old.pem", &old.cert())), &[]).unwrap();
    let connector = Connector::load(&ca_file, Some(&files.pair("alice", old.client("alice"))), &[]).unwrap();
    assert!(handshake(&acceptor, &connector, "localhost").await.is_none());
}

#[tokio::test]
async fn a_client_verifies_the_name_and_purpose_of_the_server_certificate() {
    let (files, ca, ca_file, server) = setup();
    let connector = Connector::load(&ca_file, None, &[]).unwrap();
    let acceptor = |own: &KeyPairFiles| Acceptor::load(own, &ClientAuth::None, &[]).unwrap();
    assert!(handshake(&acceptor(&server), &connector, "localhost").await.is_some());
    assert!(handshake(&acceptor(&server), &connector, "127.0.0.1").await.is_none());
    for (what, issued) in
        [("name only in CN", ca.server("localhost", &["x"])), ("client", ca.client("localhost"))]
    {
        assert!(
            handshake(&acceptor(&files.pair("bad", issued)), &connector, "localhost").await.is_none(),
            "{what}"
        );
    }
}

#[test]
fn a_key_of_another_certificate_is_refused_at_start() {
    let (files, ca, _, server) = setup();
    let mixed = KeyPairFiles { key: files.pair("other", ca.client("x")).key, ..server };
    let error = Acceptor::load(&mixed, &ClientAuth::None, &[]).err().unwrap().to_string();
    assert!(error.contains("server.pem: the certificate does not match the private key"), "{error}");
}

#[tokio::test]
async fn many_records_arrive_intact_and_a_close_without_notice_is_the_end_of_the_stream() {
    let (_files, _, ca_file, server) = setup();
    let acceptor = Acceptor::load(&server, &ClientAuth::None, &[]).unwrap();
    let connector = Connector::load(&ca_file, None, &[]).unwrap();
    let (server, mut client) = handshake(&acceptor, &connector, "localhost").await.unwrap();
    let sent: Vec<u8> = (0..3_000_000u32).map(|n| (n % 251) as u8).collect();
    let (mut read, _write) = server.into_split();
    let mut received = Vec::new();
    let send = async {
        client.write_all(&sent).await.unwrap();
        client.flush().await.unwrap();
        drop(client);
    };
    tokio::join!(send, read.read_to_end(&mut received)).1.unwrap();
    assert!(received == sent);
}

#[test]
fn incomplete_settings_and_a_shared_ca_are_refused() {
    let (files, _, ca_file, KeyPairFiles { cert, key }) = setup();
    let complete =
        Settings { cert_file: cert, key_file: key, ca_file: ca_file.clone(), ..Settings::default() };
    assert_eq!(complete.validate(), Ok(()));
    let without_key = Settings { key_file: PathBuf::new(), ..complete.clone() };
    assert_eq!(without_key.validate().unwrap_err(), "cert_file needs key_file");
    let shared = Settings { cluster_ca_file: ca_file, ..complete.clone() };
    assert!(shared.validate().unwrap_err().contains("share a certificate"));
    let cluster_ca =
        files.write("cluster.pem", &Authority::new("cluster", SystemTime::now()).unwrap().cert());
    let separate = Settings { cluster_ca_file: cluster_ca, ..complete };
    assert_eq!(separate.validate(), Ok(()));
    assert_eq!(separate.cluster().map(|(_, own)| own), separate.server());
}
