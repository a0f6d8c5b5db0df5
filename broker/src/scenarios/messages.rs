//! The field numbers of the messages between brokers.

use super::Server;
use geminga_broker_rpc::Router as _;

#[tokio::test]
async fn messages_between_brokers_have_the_listed_field_numbers() -> Result<(), String> {
    let server = Server::start().await;
    let schema = server.session.rpc().schema();
    let listed = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/rpc/messages.txt")).unwrap();
    let difference = schema.lines().zip(listed.lines()).find(|(actual, listed)| actual != listed);
    if schema == listed && !schema.contains("not reached") {
        return Ok(());
    }
    // A panic would abort the process and lose this output, because a broker is running.
    println!("{schema}");
    Err(format!(
        "rpc/messages.txt differs at {difference:?}. Update it only if every released field keeps its number."
    ))
}
