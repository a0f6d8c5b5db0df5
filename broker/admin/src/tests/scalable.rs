//! Scalable topics, and the partitioned topics that store them.

use super::fixture::server;

#[tokio::test]
async fn a_scalable_topic_is_a_marked_partitioned_topic() {
    let at = |suffix: &str| format!("/scalable/public/default{suffix}");
    let partitions = |name: &str| format!("/persistent/public/default/{name}/partitions");
    server()
        .await
        .table(&[
            ("PUT", &partitions("plain"), "2", 204, "="),
            ("PUT", &at("/plain"), "", 409, "exists"),
            ("GET", &at("/plain"), "", 404, "topic://public/default/plain"),
            ("DELETE", &at("/plain"), "", 404, "not found"),
            ("PUT", &at("/a?numInitialSegments=0"), "", 412, "numInitialSegments"),
            ("PUT", &at("/a?numInitialSegments=2"), r#"{"x":"1","y":"2"}"#, 204, "="),
            ("PUT", &at("/b"), r#"{"y":"2"}"#, 204, "="),
            (
                "GET",
                &at("?property=y%3D2"),
                "",
                200,
                r#"=["topic://public/default/a","topic://public/default/b"]"#,
            ),
            ("GET", &at("?property=x%3D1&property=y%3D2"), "", 200, r#"=["topic://public/default/a"]"#),
            ("GET", &at("?property=x"), "", 412, "key=value"),
            ("POST", &partitions("a"), "20001", 406, "partitions"),
            ("GET", &at("/a"), "", 200, r#""properties":{"x":"1","y":"2"}"#),
            ("POST", &partitions("a"), "3", 204, "="),
            ("GET", &at("/a"), "", 200, r#""legacyTopicName":"persistent://public/default/a-partition-2""#),
            ("GET", &at("/a"), "", 200, r#""properties":{"x":"1","y":"2"}"#),
            ("POST", &at("/a/split/0"), "", 501, "add partitions"),
            ("POST", &at("/a/merge/0/1"), "", 501, "add partitions"),
            ("POST", &at("/a/autoScalePolicy"), "{}", 501, "add partitions"),
            ("DELETE", &at("/a"), "", 204, "="),
            ("GET", &at(""), "", 200, r#"=["topic://public/default/b"]"#),
        ])
        .await;
}
