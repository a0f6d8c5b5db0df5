//! Messages of exactly `max_message_size`, and a bookie whose limit is lower than the broker's.

use super::{Cluster, PATIENCE, TOPIC, again, keep, read};
use anyhow::{Context as _, Result, ensure};
use geminga_tests::client::Client;

const LARGEST: usize = 64 << 20;
const BOOKIE_MAX: &str = "GEMINGA_BOOKIE_MAX_MESSAGE_SIZE";
const SETTINGS: [(&str, &str); 4] = [
    ("GEMINGA_BROKER_SERVICE_MAX_MESSAGE_SIZE", "64 MiB"),
    ("GEMINGA_BROKER_SERVICE_PUBLISH_BUDGET", "64 MiB"),
    (BOOKIE_MAX, "64 MiB"),
    ("GEMINGA_BOOKIE_STORE_JOURNAL_FILE_SIZE", "72 MiB"),
];

fn producer(cluster: &Cluster, name: &str) -> Result<(Client, u64)> {
    again(|| {
        let mut client = Client::connect(&cluster.pulsar, PATIENCE)?;
        let producer = client.producer(TOPIC, name)?;
        Ok((client, producer))
    })
}

#[test]
fn largest_message_round_trips_and_a_lower_bookie_limit_applies() -> Result<()> {
    let Some(mut cluster) = Cluster::up_with("large messages", &SETTINGS)? else { return Ok(()) };
    let large: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(LARGEST / 251 + 1)[..LARGEST].to_vec();
    keep(&cluster.pulsar)?;
    // A busy machine may miss the add deadline, so retry. An unacknowledged attempt may also be stored.
    again(|| {
        let (mut client, id) = producer(&cluster, "large")?;
        client.write(id, "large", 0, &large)?;
        client.receipt()?.context("no receipt in time")
    })
    .with_context(|| cluster.logs())?;
    cluster.signal("broker", "-KILL")?;
    cluster.start()?;
    ensure!(read(&cluster.pulsar, "from-bookies", 1)?[0].payload == large, "other bytes");

    let (ended, said) = super::run(&["cluster", "down", "bookie-2"], cluster.dir.path())?;
    ensure!(ended, "{said}");
    cluster.settings.retain(|(key, _)| key != BOOKIE_MAX);
    cluster.start()?;
    again(|| {
        let told = Client::connect(&cluster.pulsar, PATIENCE)?.message_max();
        ensure!(told == 5 << 20, "the broker advertises a limit of {told} bytes");
        Ok(())
    })?;
    let topic = "persistent://public/default/narrow";
    let mut client = Client::connect(&cluster.pulsar, PATIENCE)?;
    let id = client.producer(topic, "p")?;
    client.write(id, "p", 0, &large[..6 << 20])?;
    let refused = client.receipt().err().context("it is not refused")?.to_string();
    ensure!(refused.contains("GM-3004") && refused.contains("bookie-2"), "{refused}");
    client.write(id, "p", 1, b"small")?;
    let (sequence, _, entry) = client.receipt()?.context("no receipt in time")?;
    ensure!((sequence, entry) == (1, 0), "message {sequence} is entry {entry}");
    Ok(())
}
