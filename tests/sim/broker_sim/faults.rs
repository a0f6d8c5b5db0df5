//! Injects the plan's faults into random hosts. They overlap.

use crate::broker::Broker;
use crate::cluster::{connect, running};
use crate::link::reset_streams;
use crate::metadata::owners;
use crate::network::{self, Direction, Step, cut};
use crate::plan::{Fault, StepFault};
use crate::process::Node;
use crate::sim::{Seen, below, count, note, one_in, pause, pick, plan, sleep_ms};
use futures::FutureExt as _;
use futures::future::join_all;
use geminga_broker_cluster::placement::SplitAt;
use geminga_common::names::Bundle;
use std::sync::Arc;

/// Returns when all faults have ended.
pub(crate) async fn inject_all() {
    let inject_at = async |&(at_ms, fault): &(u64, Fault)| {
        sleep_ms(at_ms).await;
        inject(fault).await
    };
    join_all(plan().schedule.iter().map(inject_at)).await;
    network::disarm();
}

/// The length of a fault: below the timeouts, between them, or beyond the lease.
async fn a_while() {
    pause(pick(&[500, 3000, 6000, 25_000]).unwrap()).await;
}

pub(crate) fn brokers() -> Vec<Node> {
    (0..plan().brokers).map(Node::Broker).collect()
}

pub(crate) fn bookies() -> Vec<Node> {
    (0..plan().bookies).map(Node::Bookie).collect()
}

pub(crate) fn both_ways(node: Node, others: &[Node]) -> Vec<Direction> {
    others.iter().filter(|it| **it != node).flat_map(|it| [(node, *it), (*it, node)]).collect()
}

/// By `shape`: the directions from a node, those to it, all, or a random subset.
pub(crate) fn ways(node: Node, others: &[Node], shape: u64) -> Vec<Direction> {
    let mut all = both_ways(node, others);
    all.retain(|(from, to)| [*from == node, *to == node, true, one_in(2)][shape as usize]);
    all
}

fn some_ways(node: Node, others: &[Node]) -> Vec<Direction> {
    ways(node, others, below(4))
}

pub(crate) async fn move_bundle(via: &Broker, bundle: &Bundle, to: Option<&str>) -> Option<()> {
    connect("move", via, async { Ok(via.node.balancing().unload(bundle, to).await?) }).await
}

pub(crate) async fn split_bundle(via: &Broker, bundle: &Bundle, at: SplitAt) -> Option<()> {
    let children = connect("split", via, async { Ok(via.node.balancing().split(bundle, at).await?) }).await;
    children.map(|_| count(Seen::BundleSplit))
}

/// Prefers brokers with many bundles.
fn victim() -> Option<Arc<Broker>> {
    let owner = pick(&owners()).filter(|_| one_in(2)).map(|(_, owner)| owner.process);
    running().into_iter().find(|it| Some(it.process.id) == owner).or_else(|| pick(&running()))
}

async fn inject(fault: Fault) -> Option<()> {
    let broker = victim()?;
    let node = broker.process.node;
    note!("fault {fault:?} on {node:?}");
    count(fault);
    match fault {
        Fault::Unload => {
            let topic = pick(&broker.admin.loaded_topics())?;
            connect("unload", &broker, topic.unload().map(Ok)).await?;
        }
        Fault::Move => {
            let to = pick(&running()).filter(|_| one_in(2));
            move_bundle(&broker, &pick(&owners())?.0, to.as_ref().map(|it| &*it.id)).await?;
        }
        Fault::Split => {
            split_bundle(&broker, &pick(&owners())?.0, pick(&[SplitAt::Middle, SplitAt::EqualTopics])?)
                .await?;
        }
        Fault::Reset => {
            for _ in 0..=below(10) {
                reset_streams();
                pause(100).await;
            }
        }
        Fault::Stop if broker.node.balancing().is_leaving() => {}
        Fault::Stop => broker.stop().await,
        Fault::Crash => broker.process.kill(),
        Fault::CrashAll => running().iter().for_each(|it| it.process.kill()),
        Fault::AtStep => {
            network::arm(
                pick(&plan().step_faults)?,
                pick(&[Step::Control, Step::Control, Step::Data])?,
                below(20),
            );
            let operation = pick(&[Fault::Move, Fault::Split, Fault::Stop]).filter(|_| one_in(2))?;
            Box::pin(inject(operation)).await?;
        }
        Fault::Lossy => {
            for _ in 0..below(60) {
                let lost = pick(&[StepFault::RequestLost, StepFault::ResponseLost])?;
                network::arm(lost, pick(&[Step::Control, Step::Data])?, below(3));
                pause(100).await;
            }
        }
        Fault::Slow => network::slow_down(pick(&[node, Node::Metadata, pick(&bookies())?])?, a_while()).await,
        Fault::Freeze => broker.process.freeze(a_while()).await,
        Fault::PowerOff => {
            broker.process.kill();
            cut(both_ways(node, &[brokers(), bookies(), vec![Node::Metadata]].concat()), a_while()).await;
        }
        Fault::CutBrokers => cut(some_ways(node, &brokers()), a_while()).await,
        Fault::CutBookies => cut(some_ways(node, &bookies()), a_while()).await,
        Fault::CutMetadata => cut(some_ways(node, &[Node::Metadata]), a_while()).await,
        Fault::LongCut => {
            cut(ways(Node::Broker(0), &pick(&[bookies(), brokers()])?, below(3)), sleep_ms(9000)).await
        }
        Fault::BookieOutage => cut(both_ways(pick(&bookies())?, &brokers()), a_while()).await,
        Fault::MetadataOutage => cut(both_ways(Node::Metadata, &brokers()), a_while()).await,
    }
    Some(())
}
