//! The leader's part in balancing: it collects the load reports, runs the balancer and asks the owners to act.
//!
//! Two leaders at once only cause needless moves, because every move is a guarded change of an owner key.

use super::service::Balancing;
use futures::future::join_all;
use geminga_broker_cluster::Peer;
use geminga_broker_cluster::placement::plan::{self, Action, ActionKind, Balancer};
use geminga_broker_cluster::placement::requests::{ClusterLoad, LoadSummary, Request};
use geminga_broker_cluster::placement::{BrokerLoad, Rules, SplitAt};
use geminga_common::names::NamespaceName;
use std::sync::Arc;
use std::time::Duration;

/// Runs a round of balancing periodically while `is_leader` holds. It never returns.
pub(crate) async fn run(balancing: Arc<Balancing>, is_leader: impl Fn() -> bool) {
    let interval = Duration::from_millis(balancing.topics.context.config.balancer.interval_ms);
    let mut leader = None;
    loop {
        tokio::time::sleep(interval).await;
        if is_leader() {
            leader.get_or_insert_with(Leader::default).round(&balancing).await;
        } else {
            leader = None;
        }
    }
}

#[derive(Default)]
struct Leader {
    balancer: Balancer,
    /// The totals of the previous round, which all brokers use to assign bundles.
    totals: ClusterLoad,
}

impl Leader {
    async fn round(&mut self, balancing: &Arc<Balancing>) {
        let Some(assigner) = balancing.assigner() else { return };
        let peers = assigner.peers.all();
        let ask = |peer| balancing.send::<BrokerLoad>(peer, Request::Load(self.totals.clone()));
        let answers = join_all(peers.iter().map(|peer| ask(peer))).await;
        let mut reports = Vec::new();
        self.totals.retain(|id, _| assigner.peers.get(id).is_some());
        for (peer, answer) in peers.iter().zip(answers) {
            let Some(report) = answer.ok().filter(|report| report.broker == peer.member.id) else { continue };
            let score = report.total().score();
            let bundles = report.bundles.len() + report.idle_bundles;
            let cpu_percent = report.cpu_percent;
            self.totals.insert(
                report.broker.clone(),
                LoadSummary {
                    process: peer.process,
                    score,
                    bundles,
                    cpu_percent,
                    millicores: report.millicores,
                },
            );
            reports.extend(Some(report).filter(|report| !report.leaving));
        }
        let topics = &balancing.topics;
        let namespaces = &balancing.topics.bundles.namespaces;
        let bundle_count = |name: &NamespaceName| Some(namespaces.boundaries().of(name)?.ranges().count());
        let rules = Rules::current(namespaces).with_zones(&peers);
        let config = &topics.context.config.balancer;
        let actions = self.balancer.round(&plan::Cluster {
            brokers: &reports,
            rules: &rules,
            config,
            bundle_count: &bundle_count,
        });
        join_all(peers.iter().map(|owner| carry_out(balancing, owner, &actions))).await;
    }
}

/// Sends a broker its actions, one at a time.
async fn carry_out(balancing: &Arc<Balancing>, owner: &Peer, actions: &[Action]) {
    for Action { bundle, kind, .. } in actions.iter().filter(|action| action.owner == owner.member.id) {
        tracing::info!(%bundle, owner = owner.member.id, action = ?kind, "balancing the load");
        let done = match kind {
            ActionKind::MoveTo(to) => {
                balancing.send(owner, Request::Move { bundle: bundle.clone(), to: Some(to.clone()) }).await
            }
            ActionKind::Split => {
                let request = Request::Split { bundle: bundle.clone(), at: SplitAt::EqualLoad };
                balancing.send::<Vec<u32>>(owner, request).await.map(drop)
            }
        };
        if let Err(error) = done {
            return tracing::warn!(%bundle, %error, "cannot move or split the bundle; the balancer tries again later");
        }
    }
}
