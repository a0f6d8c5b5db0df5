//! The schema routes, and the deletion of schemas together with their topic.

use super::T;
use super::fixture::{server, server_with, stopped_clock};
use serde_json::{Value, json};

fn upload(fields: Value) -> String {
    let definition = json!({ "type": "record", "name": "R", "fields": fields });
    json!({ "type": "JSON", "schema": definition.to_string(), "properties": { "a": "b" } }).to_string()
}

fn at(path: &str) -> String {
    format!("/schemas/public/default/{path}")
}

#[tokio::test]
async fn schemas_answer_as_pulsar_does() {
    let s = server_with(stopped_clock).await;
    let first = &upload(json!([]));
    let required = &upload(json!([{ "name": "n", "type": "int" }]));
    let optional = &upload(json!([{ "name": "n", "type": "int", "default": 0 }]));
    let kv = r#"{"type":"KEY_VALUE","schema":"{\"key\":{\"z\":1,\"a\":2},\"value\":\"\"}","properties":{}}"#;
    s.table(&[
        ("GET", &at("t/schema"), "", 404, "Schema not found"),
        ("GET", &at("t/schemas"), "", 200, r#"={"getSchemaResponses":[]}"#),
        ("POST", &at("t/schema"), first, 200, r#"={"version":{"version":0}}"#),
        ("POST", &at("t/schema"), first, 200, r#"={"version":{"version":0}}"#),
        ("POST", &at("t/schema"), required, 409, "field 'n' is not written"),
        ("POST", &at("t/compatibility"), required, 202, r#""compatibility":false"#),
        ("POST", &at("t/compatibility"), required, 202, "field 'n' is not written"),
        ("POST", &at("t/compatibility"), optional, 202, r#""compatibility":true"#),
        ("POST", &at("t/version"), optional, 200, r#"={"version":-1}"#),
        ("POST", &at("t/schema"), optional, 200, r#"={"version":{"version":1}}"#),
        ("GET", &at("t/schema/0"), "", 200, r#""timestamp":1000"#),
        ("GET", &at("t/schema/7"), "", 404, "Schema not found"),
        ("GET", &at("t/metadata"), "", 200, r#""info":{"ledgerId":-1,"entryId":-1,"version":1}"#),
        ("DELETE", &at("t/schema"), "", 200, r#"={"version":2}"#),
        ("POST", &at("t/schema"), first, 200, r#"={"version":{"version":3}}"#),
        ("DELETE", &at("t/schema?force=true"), "", 200, "version"),
        ("POST", &at("t/schema"), required, 200, r#"={"version":{"version":0}}"#),
        ("POST", &at("u/schema"), r#"{"type":"FLY","schema":""}"#, 422, "FLY"),
        ("POST", &at("u/schema"), r#"{"type":"AVRO","schema":"bad"}"#, 422, "JSON"),
        ("POST", &at("u/compatibility"), r#"{"type":"AVRO","schema":"{}"}"#, 422, "'type' is missing"),
        ("POST", &at("kv/schema"), kv, 200, r#"={"version":{"version":0}}"#),
        ("GET", &at("kv/schema"), "", 200, r#"{\"key\":{\"z\":1,\"a\":2},\"value\":\"\"}"#),
    ])
    .await;
}

#[tokio::test]
async fn deleting_a_topic_deletes_its_schema() {
    let s = server().await;
    let schema = &upload(json!([]));
    let non_persistent = "/non-persistent/public/default/p/partitions";
    s.table(&[
        ("PUT", &format!("{T}/t"), "", 204, "="),
        ("POST", &at("t/schema"), schema, 200, "version"),
        ("DELETE", &format!("{T}/t"), "", 204, "="),
        ("GET", &at("t/schema"), "", 404, "Schema not found"),
        ("PUT", &format!("{T}/p/partitions"), "2", 204, "="),
        ("PUT", non_persistent, "2", 204, "="),
        ("POST", &at("p/schema"), schema, 200, "version"),
        ("DELETE", &format!("{T}/p-partition-0"), "", 204, "="),
        ("DELETE", non_persistent, "", 204, "="),
        ("GET", &at("p/schema"), "", 200, r#""version":0"#),
        ("DELETE", &format!("{T}/p/partitions"), "", 204, "="),
        ("GET", &at("p/schema"), "", 404, "Schema not found"),
    ])
    .await;
}
