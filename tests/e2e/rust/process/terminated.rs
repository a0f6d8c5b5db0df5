//! A terminated topic keeps its last ledger, with or without subscriptions.

use crate::admin_support::Server;
use anyhow::{Result, ensure};
use geminga_proto::pulsar::command_subscribe::SubType;

#[test]
fn a_terminated_topic_without_subscriptions_keeps_its_last_ledger() -> Result<()> {
    let server = Server::start()?;
    let mut producer = server.producer("t")?;
    let sent = [producer.send()?, producer.send()?];
    server.call("POST", "t/terminate", "")?;
    // Unload after each trim to wait for it: an unload completes only after an earlier trim.
    for _ in 0..2 {
        server.call("POST", "t/trim", "")?;
        server.call("PUT", "t/unload", "")?;
    }
    let stats = server.get("t/internalStats")?;
    ensure!(stats["numberOfEntries"] == 2, "{stats}");
    let mut consumer = server.consumer("t", "late", SubType::Exclusive)?;
    for id in sent {
        let received = consumer.message()?.id;
        ensure!((received.ledger_id, received.entry_id) == (id.ledger_id, id.entry_id));
    }
    Ok(())
}

#[test]
fn terminating_a_partitioned_topic_includes_partitions_that_were_never_used() -> Result<()> {
    let server = Server::start()?;
    server.call("PUT", "p/partitions", "2")?;
    server.producer("p-partition-1")?.send()?;
    let last = server.call("POST", "p/terminate/partitions", "")?;
    ensure!(last["0"]["entryId"] == -1 && last["1"]["entryId"] == 0, "{last}");
    for partition in ["p-partition-0", "p-partition-1"] {
        let refused = server.producer(partition).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refused.contains("terminated"), "{partition}: {refused}");
    }
    Ok(())
}
