//! Peek, examine and get-message-by-id: the response headers byte for byte, and the subscription that a peek
//! creates.

use crate::admin_support::{Server, TOPICS};
use anyhow::{Context as _, Result, ensure};
use geminga_proto::pulsar::{CompressionType, EncryptionKeys, KeyValue, MessageMetadata};
use std::io::{Read as _, Write as _};

/// The `X-` header lines of a response, sorted, and its body. Decoded as ISO 8859-1, as Java does.
fn fetch(server: &Server, path: &str) -> Result<(Vec<String>, String)> {
    let mut stream = std::net::TcpStream::connect(server.process.http.trim_start_matches("http://"))?;
    write!(stream, "GET {TOPICS}/{path} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")?;
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let text: String = bytes.into_iter().map(char::from).collect();
    ensure!(text.starts_with("HTTP/1.1 200"), "{path}: {text}");
    let (head, body) = text.split_once("\r\n\r\n").context("a response head")?;
    let is_custom = |line: &&str| line.starts_with(['X', 'x']);
    let mut headers: Vec<String> = head.lines().filter(is_custom).map(str::to_owned).collect();
    headers.sort();
    Ok((headers, body.to_owned()))
}

/// Publishes one message, and checks that peek, examine and get-message-by-id each return exactly `headers`
/// plus the headers that every message has.
fn check(metadata: MessageMetadata, payload: &str, headers: &[&str]) -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "t/subscription/s", "")?;
    let metadata = MessageMetadata { producer_name: "p".into(), publish_time: 1_700_000_000_120, ..metadata };
    let ledger = server.producer("t")?.send_with(metadata, payload.as_bytes())?.ledger_id;
    let common = [
        &format!("Message-ID: {ledger}:0"),
        "producer-name: p",
        "publish-time: 2023-11-14T22:13:20.12Z",
        "sequence-id: 0",
        "txn-uncommitted: false",
    ];
    let mut expected: Vec<String> =
        common.iter().chain(headers).map(|line| format!("X-Pulsar-{line}")).collect();
    expected.sort();
    for path in ["t/subscription/s/position/1", "t/examinemessage", &format!("t/ledger/{ledger}/entry/0")] {
        let (actual, body) = fetch(&server, path)?;
        ensure!(actual == expected && body == payload, "{path}: {actual:#?} {body}, expected {expected:#?}");
    }
    Ok(())
}

#[test]
fn properties_and_keys_keep_their_text_and_cannot_add_headers() -> Result<()> {
    let pairs = [("a", "old"), ("a", "b"), ("Köln", "日😀"), ("x y:", "\r\nX-Forged: \"1\"\x7f<")];
    let metadata = MessageMetadata {
        properties: pairs.map(|(key, value)| KeyValue { key: key.into(), value: value.into() }).into(),
        partition_key: Some("schlüssel\r\nX-Forged: 1".into()),
        ordering_key: Some(vec![0, 0xff].into()),
        schema_version: Some(vec![0; 8].into()),
        event_time: Some(253_402_300_800_000),
        deliver_at_time: Some(1_700_000_000_000),
        replicate_to: vec!["east".into(), "west".into()],
        ..Default::default()
    };
    let headers = [
        r#"PROPERTY: {"K\u00f6ln":"\u65e5\ud83d\ude00","a":"b","x y:":"\r\nX-Forged: \"1\"\u007f\u003c"}"#,
        "partition-key: schlüssel??X-Forged: 1",
        "Base64-ordering-key: AP8=",
        "Base64-schema-version: AAAAAAAAAAA=",
        "event-time: +10000-01-01T00:00:00Z",
        "deliver-at-time: 2023-11-14T22:13:20Z",
        "replicated-to: east",
        "replicated-to: west",
        "Is-Encrypted: false",
    ];
    check(metadata, "text", &headers)
}

#[test]
fn an_encrypted_batch_has_its_sizes_and_all_its_keys() -> Result<()> {
    let key =
        |name: &str| EncryptionKeys { key: name.into(), value: vec![1, 2].into(), metadata: Vec::new() };
    let metadata = MessageMetadata {
        num_messages_in_batch: Some(2),
        highest_sequence_id: Some(1),
        compression: Some(CompressionType::Lz4 as i32),
        uncompressed_size: Some(99),
        encryption_keys: vec![key("k1"), key("k2")],
        encryption_algo: Some("RSA".into()),
        encryption_param: Some(vec![5, 6].into()),
        ..Default::default()
    };
    let headers = [
        "PROPERTY: {}",
        "num-batch-message: 2",
        "batch-size: 30",
        "highest-sequence-id: 1",
        "compression: LZ4",
        "uncompressed-size: 99",
        "Is-Encrypted: true",
        "Base64-encryption-keys: CgJrMRICAQI=",
        "Base64-encryption-keys: CgJrMhICAQI=",
        "encryption-algo: RSA",
        "Base64-encryption-param: BQY=",
    ];
    check(metadata, "twenty secret bytes.", &headers)
}

#[test]
fn chunks_binary_keys_and_null_values_have_their_headers() -> Result<()> {
    let metadata = MessageMetadata {
        uuid: Some("p-0".into()),
        num_chunks_from_msg: Some(2),
        total_chunk_msg_size: Some(10),
        chunk_id: Some(1),
        partition_key: Some("AP8=".into()),
        partition_key_b64_encoded: Some(true),
        null_value: Some(true),
        null_partition_key: Some(false),
        ..Default::default()
    };
    let headers = [
        "PROPERTY: {}",
        "PROPERTY-TOTAL-CHUNKS: 2",
        "PROPERTY-CHUNK-ID: 1",
        "uuid: p-0",
        "num-chunks-from-msg: 2",
        "total-chunk-msg-size: 10",
        "chunk-id: 1",
        "partition-key: AP8=",
        "partition-key-b64-encoded: true",
        "null-value: true",
        "null-partition-key: false",
        "Is-Encrypted: false",
    ];
    check(metadata, "", &headers)
}

#[test]
fn a_peek_creates_a_missing_subscription_at_the_earliest_message() -> Result<()> {
    let server = Server::start()?;
    let mut producer = server.producer("t")?;
    producer.send()?;
    producer.send()?;
    ensure!(server.request("POST", "t/subscription/new/analyzeBacklog", "")?.0 == 404);
    ensure!(fetch(&server, "t/subscription/new/position/1")?.1 == "plain");
    ensure!(server.subscription("t", "new")?["msgBacklog"] == 2);

    server.call("PUT", "p/partitions", "2")?;
    ensure!(server.request("GET", "p-partition-0/subscription/new/position/1", "")?.0 == 404);
    ensure!(server.get("p/subscriptions")? == serde_json::json!(["new"]));

    ensure!(server.request("GET", "missing/subscription/new/position/1", "")?.0 == 404);
    ensure!(server.request("GET", "missing/stats", "")?.0 == 404, "the peek created a topic");
    Ok(())
}
