//! Takes dead, frozen and cut-off brokers out of the cluster, by ending their lease before it expires.
//!
//! A refused connection to a port that answered before means that the host runs but the process does not, and
//! evicts that broker at once. Any other broken link is reported in the metadata store, and the [`Verdict`] on all
//! reports says which broker is evicted or isolates itself.
//!
//! A wrong verdict loses no data, because fencing gives safety. It only moves the broker's bundles.
//!
//! | Module | Contents |
//! |---|---|
//! | `brokers`, `bookies` | choose the nodes to ping, and fill in the report |
//! | `probes` | the tasks that ping |
//! | `eviction` | revokes another broker's lease |

mod bookies;
mod brokers;
mod eviction;
mod probes;

use super::service::Balancing;
use bookies::Bookies;
use brokers::Brokers;
use geminga_broker_cluster::reachability::{Action, Cause, Node, Quorums, Report, Schedule, Verdict};
use geminga_common::clock::Mono;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

const STEP_INTERVAL: Duration = Duration::from_millis(200);
/// The pause before an eviction that failed or was not yet allowed is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Watches this broker's links. It never returns in a cluster.
pub(crate) async fn run(balancing: Arc<Balancing>) {
    let Some(assigner) = balancing.assigner() else { return };
    let topics = &balancing.topics;
    let changed = Arc::<Notify>::default();
    let own = Node { name: balancing.cluster.member().name().to_owned(), process: topics.context.boot };
    let mut detector = Detector {
        balancing: &balancing,
        brokers: Brokers::new(assigner, own.clone(), &topics.context.tasks, changed.clone()),
        bookies: Bookies::new(&balancing, changed.clone()),
        own,
        schedule: Schedule::new(topics.storage.lease.ttl()),
        verdict: None,
        next_eviction: Mono::ZERO,
        lacks_metadata_since: None,
    };
    let watch = async {
        let mut members = assigner.peers.changes();
        members.mark_changed();
        loop {
            tokio::select! {
                biased;
                Ok(()) = members.changed() => {
                    detector.brokers.read_members();
                    detector.verdict = None;
                    // A broker's host or zone may have failed, together with bookies.
                    detector.bookies.iter_mut().for_each(Bookies::ping_all);
                }
                () = changed.notified() => {}
                () = sleep(STEP_INTERVAL) => {}
            }
            detector.step().await;
        }
    };
    futures::future::join(watch, balancing.reports.exchange()).await;
}

struct Detector<'a> {
    balancing: &'a Balancing,
    own: Node,
    brokers: Brokers<'a>,
    bookies: Option<Bookies<'a>>,
    schedule: Schedule,
    /// The last verdict, with the version of the reports that it is about.
    verdict: Option<(u64, Verdict)>,
    next_eviction: Mono,
    /// Since when this broker has been without the metadata store while another has not.
    lacks_metadata_since: Option<Mono>,
}

impl Detector<'_> {
    async fn step(&mut self) {
        let Balancing { topics, reports, isolated, .. } = self.balancing;
        let now = topics.context.clock.mono();
        let stored = reports.stored();
        let is_isolated = self.schedule.is_isolated();
        let mut report = Report { broker: self.own.clone(), is_isolated, ..Report::default() };
        // An isolated broker asks for no lease, so its report shows whether it reaches the store.
        let is_cut =
            if is_isolated { !reports.is_published() } else { topics.storage.lease.held().is_none() };
        self.lacks_metadata_since =
            self.lacks_metadata_since.or(Some(now)).filter(|_| is_cut && self.brokers.any_holds_lease());
        self.brokers.check(&stored, &mut report, now);
        if let Some(bookies) = &mut self.bookies {
            bookies.check(&stored, &mut report, now);
        }
        reports.publish(&report);
        let verdict = self.verdict(&report);
        let is_needed = self.brokers.members().is_empty();
        let mut evicted: Vec<_> = self.brokers.dead().map(|node| (node, "refuses connections")).collect();
        for action in self.schedule.step(&verdict, &self.own, is_needed, now) {
            match action {
                Action::Evict(node)
                    if now >= self.next_eviction && self.brokers.lease_of(&node).is_some() =>
                {
                    if reports.reload().await && self.verdict(&report).unresponsive.contains(&node) {
                        evicted.push((node, "misses the pings of its peers"));
                    }
                }
                Action::Evict(_) => {}
                Action::Isolate => self.isolate(&report, verdict.cut_off[&self.own]).await,
                Action::Rejoin => {
                    tracing::info!("this broker ends its isolation and rejoins the cluster");
                    self.schedule.set_isolated(false, now);
                    topics.storage.lease.resume();
                }
            }
        }
        if topics.storage.lease.held().is_some() && !self.schedule.is_isolated() {
            isolated.send_if_modified(std::mem::take);
            if !evicted.is_empty() && now >= self.next_eviction {
                self.next_eviction = now + RETRY_PAUSE;
                self.evict(evicted).await;
            }
        }
    }

    fn verdict(&mut self, report: &Report) -> Verdict {
        let Balancing { topics, reports, .. } = self.balancing;
        let members = self.brokers.members();
        let version = reports.version();
        self.verdict.take_if(|(known, _)| *known != version);
        let decide = || (version, Verdict::of(members, &reports.stored()));
        let mut verdict = self.verdict.get_or_insert_with(decide).1.clone();
        // Brokers notice a general outage up to a third of the lease period apart.
        if self
            .lacks_metadata_since
            .is_some_and(|at| topics.context.clock.mono() >= at + topics.storage.lease.ttl() / 2)
        {
            verdict.cut_off.insert(self.own.clone(), Cause::Metadata);
        }
        // The others have probably evicted this broker, and it cannot learn that. With only one other broker, it is as
        // likely that a single host has failed together with the metadata store.
        let others = || members.iter().filter(|node| **node != self.own);
        if topics.storage.lease.held().is_none()
            && !reports.is_published()
            && others().all(|node| report.unreachable_brokers.contains(node))
            && others().count() + usize::from(report.quorums == Quorums::Unreachable) >= 2
        {
            verdict.cut_off.insert(self.own.clone(), Cause::Alone);
        }
        verdict
    }

    async fn isolate(&mut self, report: &Report, cause: Cause) {
        let Balancing { topics, reports, isolated, isolations, .. } = self.balancing;
        let is_current = matches!(cause, Cause::Alone | Cause::Metadata)
            || (reports.reload().await && reports.is_published());
        if !is_current || !self.verdict(report).cut_off.contains_key(&self.own) {
            return;
        }
        tracing::warn!(
            "this broker releases its bundles and closes its clients, because {cause}. `geminga admin doctor` names \
             the broken links"
        );
        self.schedule.set_isolated(true, topics.context.clock.mono());
        reports.publish(&Report { is_isolated: true, ..report.clone() });
        isolations.fetch_add(1, Relaxed);
        isolated.send_replace(true);
        topics.storage.lease.suspend().await;
    }

    async fn evict(&self, brokers: Vec<(Node, &str)>) {
        for (node, reason) in brokers {
            if let Some((peer, lease)) = self.brokers.lease_of(&node)
                && let Err(error) = eviction::evict(self.balancing, peer, lease, reason).await
            {
                tracing::debug!(broker = peer.member.id, %error, "cannot revoke the lease of a broker");
            }
        }
    }
}
