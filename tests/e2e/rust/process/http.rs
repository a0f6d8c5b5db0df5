//! HTTP behaviour of the REST API: HEAD, OPTIONS, `Allow`, gzip and the OpenAPI document.

use crate::admin_support::{Server, TOPICS};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::wire::Wire;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

const GZIP: &str = "Accept-Encoding: gzip\r\n";

#[derive(PartialEq, Debug)]
struct Response {
    status: u16,
    /// The headers by lower-case name, without `Date`.
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Response {
    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// Sends a request without a body. Each line of `headers` ends with CRLF.
fn send(server: &Server, method: &str, path: &str, headers: &str) -> Result<Response> {
    let host = server.process.http.trim_start_matches("http://");
    let mut stream = TcpStream::connect(host)?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n")?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").context("no end of headers")?;
    let head = std::str::from_utf8(&bytes[..end])?;
    let fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let fields = fields.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));
    Ok(Response {
        status: head.split(' ').nth(1).context("no status line")?.parse()?,
        headers: fields.filter(|(name, _)| name != "date").collect(),
        body: bytes[end + 4..].to_vec(),
    })
}

/// Decompresses with the system's `gzip`, which is independent of the server's library.
fn gunzip(compressed: &[u8]) -> Result<Vec<u8>> {
    let mut file = tempfile::tempfile()?;
    file.write_all(compressed)?;
    file.rewind()?;
    let output = Command::new("gzip").arg("-d").stdin(file).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

#[test]
fn head_returns_the_headers_of_get_without_a_body() -> Result<()> {
    let server = Server::start()?;
    for path in
        ["/admin/v2/tenants", "/admin/v2/tenants/missing", "/status.html", "/metrics", "/openapi.json"]
    {
        for headers in ["", GZIP] {
            let get = send(&server, "GET", path, headers)?;
            assert_eq!(get.header("content-length"), Some(get.body.len().to_string().as_str()), "{path}");
            assert_eq!(send(&server, "HEAD", path, headers)?, Response { body: Vec::new(), ..get }, "{path}");
        }
    }
    Ok(())
}

#[test]
fn options_and_405_list_the_allowed_methods() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "many/partitions", "2")?;
    let topic = |suffix: &str| format!("{TOPICS}/{suffix}");
    for (method, path, status, allow) in [
        ("OPTIONS", "*", 204, Some("GET, HEAD, PUT, POST, DELETE, OPTIONS")),
        ("OPTIONS", "/admin/v2/tenants", 204, Some("GET, HEAD, OPTIONS")),
        ("OPTIONS", &topic("partitioned"), 204, Some("GET, HEAD, PUT, DELETE, OPTIONS")),
        ("OPTIONS", &topic("t/compaction"), 204, Some("GET, HEAD, PUT, OPTIONS")),
        // POST on this path answers 501 (not implemented), so `Allow` must not list it.
        ("OPTIONS", "/admin/v2/clusters/standalone/peers", 204, Some("GET, HEAD, OPTIONS")),
        ("OPTIONS", "/admin/v2/unknown", 404, None),
        ("POST", "/admin/v2/tenants", 405, Some("GET, HEAD, OPTIONS")),
        ("HEAD", &topic("t"), 405, Some("PUT, DELETE, OPTIONS")),
        ("PATCH", &topic("t"), 405, Some("PUT, DELETE, OPTIONS")),
        ("POST", &topic("many/terminate"), 405, Some("OPTIONS")),
        ("GET", "/admin/v2/namespaces/public/default/unknown", 405, Some("")),
    ] {
        let response = send(&server, method, path, "")?;
        assert_eq!((response.status, response.header("allow")), (status, allow), "{method} {path}");
    }
    Ok(())
}

#[test]
fn gzip_follows_accept_encoding() -> Result<()> {
    let server = Server::start()?;
    for (path, accepted, compressed) in [
        ("/openapi.json", "deflate, gzip;q=0.5", true),
        ("/openapi.json", "gzip;q=0", false),
        ("/admin/v2/tenants", "gzip", false),
        ("/admin/v2/tenants", "gzip, identity;q=0", true),
    ] {
        let plain = send(&server, "GET", path, "")?;
        assert_eq!((plain.header("vary"), plain.header("content-encoding")), (Some("Accept-Encoding"), None));
        let response = send(&server, "GET", path, &format!("Accept-Encoding: {accepted}\r\n"))?;
        assert_eq!(response.header("vary"), Some("Accept-Encoding"));
        assert_eq!(response.header("content-encoding"), compressed.then_some("gzip"), "{path} {accepted}");
        let body = if compressed { gunzip(&response.body)? } else { response.body };
        ensure!(body == plain.body, "{path} {accepted}: the body differs");
    }
    Ok(())
}

#[test]
fn message_payloads_are_never_compressed() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "t/subscription/s", "")?;
    let payload = vec![b'x'; 10_000];
    let mut wire = Wire::connect(&server.process.pulsar)?;
    wire.producer("persistent://public/default/t", 1)?;
    wire.publish(1, 0, &payload)?;
    wire.receipt(0)?;
    let response = send(&server, "GET", &format!("{TOPICS}/t/subscription/s/position/1"), GZIP)?;
    assert_eq!((response.status, response.header("content-encoding")), (200, None));
    ensure!(response.body == payload, "the payload differs");
    Ok(())
}

#[test]
fn the_openapi_document_is_served() -> Result<()> {
    let server = Server::start()?;
    let response = send(&server, "GET", "/openapi.json", "")?;
    assert_eq!((response.status, response.header("content-type")), (200, Some("application/json")));
    let document: Value = serde_json::from_slice(&response.body)?;
    assert_eq!(document["openapi"], "3.1.0");
    assert_eq!(document["paths"]["/admin/v2/tenants/{tenant}"]["put"]["x-permission"]["kind"], "super_user");
    Ok(())
}
