//! Message rates in subscription stats.

use super::client::JAVA;
use super::*;
use geminga_proto::pulsar::command_subscribe::SubType;

#[tokio::test]
async fn the_rate_of_a_new_subscription_is_not_averaged_over_the_uptime_of_the_broker() {
    let server = Server::start().await;
    server.switches.clock_ahead_ms.store(25_000, SeqCst);
    let mut client = server.connect(JAVA).await;
    client.producer().await.unwrap();
    client.publish(0..5).await;
    let mut consumer = server.connect(JAVA).await;
    consumer.subscribe("s", SubType::Shared, 1).await;
    consumer.message().await;
    server.switches.clock_ahead_ms.store(29_000, SeqCst);
    let stats = &server.stats().await.subscriptions["s"];
    assert!(stats.msg_rate_out > stats.consumers[0].msg_rate_out / 4.0, "{stats:?}");
}
