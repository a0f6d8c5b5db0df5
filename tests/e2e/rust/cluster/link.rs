//! The link between brokers, as another broker sees it.

use super::{Cluster, PATIENCE, Second};
use anyhow::{Context as _, Result, ensure};
use geminga_broker::Peer;
use geminga_broker::link::{CallError, Identity, Link, Secret, Service};
use geminga_common::clock::SystemClock;
use geminga_common::metadata::etcd::{Config, EtcdStore};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::memory::MemoryStore;
use geminga_common::metadata::{MetadataStore, list_all};
use geminga_common::tasks::TaskGroup;

/// A call's frame: a header of the kind `Control`, the message `Ping`, and an empty payload.
const PING: &[u8] = b"\x0a\x04\x0a\x02\x0a\x00\x12\x02\x0a\x00\x1a\x00";

async fn link_with_secret_of(store: &dyn MetadataStore) -> Result<Link> {
    let secret = Secret::load(store, &Keys::new("local")).await?;
    Ok(Link::new(Identity { cluster: "local".to_owned(), address: String::new(), secret, tls: None }))
}

#[tokio::test]
async fn a_broker_registers_its_link_and_answers_only_with_the_clusters_secret() -> Result<()> {
    let Some(cluster) = Cluster::up_only("the link", &[], &["etcd"])? else { return Ok(()) };
    let broker = Second::start_with(&cluster, &[])?;
    let tasks = TaskGroup::new();
    let store = EtcdStore::connect(Config::plain(vec![cluster.address("etcd")?]), &tasks).await?;
    let records = list_all(&store, &Keys::new("local").broker_links_prefix()).await?;
    let peer: Peer = geminga_broker::catalog::decode(&records.first().context("no link key")?.value)?;
    ensure!(peer.member.pulsar_url == broker.url, "{peer:?}");

    let member = link_with_secret_of(&store).await?;
    member.request(Service::Control, &peer.link, PING, PATIENCE).await?;
    let outsider = link_with_secret_of(&MemoryStore::new(SystemClock::shared())).await?;
    let result = outsider.request(Service::Control, &peer.link, PING, PATIENCE).await;
    ensure!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");
    tasks.stop();
    Ok(())
}
