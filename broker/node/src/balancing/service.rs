//! The entry point of moves and splits, for operators, other brokers and this broker's shutdown.

use super::handover::Handover;
use super::link_reports::LinkReports;
use super::split;
use crate::health::Unhealthy;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use geminga_bookie_client::rpc::PING_PADDING;
use geminga_broker_cluster::Peer;
use geminga_broker_cluster::ownership::{BundleOwner, Member, Owner};
use geminga_broker_cluster::placement::requests::{Request, Status};
use geminga_broker_cluster::placement::{Assigner, BrokerLoad, BundleError, SplitAt, split_points};
use geminga_broker_cluster::reachability::Report;
use geminga_broker_gateway::cluster::Cluster;
use geminga_broker_rpc::{decode_call, encode_answer};
use geminga_broker_topic::NewOwner;
use geminga_broker_topic::loading::Topics;
use geminga_common::metadata::list_all;
use geminga_common::names::Bundle;
use geminga_common::span;
use geminga_common::tasks::OnFailure;
use geminga_common::trace::traced;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A shutdown hands over one bundle at a time, which keeps each pause short. With many bundles it takes more
/// at once, so that it needs about this many steps.
const SHUTDOWN_STEPS: usize = 16;
/// A broker with more bundles leaves those without loaded topics out of its reports and hand-overs.
const IDLE_BUNDLES_MAX: usize = 256;

/// Counts of this broker's moves, splits and evictions since it started.
#[derive(Clone, PartialEq, Debug)]
pub struct BalancingStats {
    /// The broker's name.
    pub broker: String,
    /// The bundles that it owns now.
    pub bundles: u64,
    /// The score of their load.
    pub score: f64,
    /// The CPU use of the process, in percent of the cores that it may use.
    pub cpu_percent: f64,
    /// The bundles that it has handed over.
    pub handovers: u64,
    /// The bundles that it has split.
    pub splits: u64,
    /// The leases of dead or frozen brokers that it has revoked.
    pub evictions: u64,
    /// How often it has isolated itself.
    pub isolations: u64,
    /// Whether it is isolated now.
    pub is_isolated: bool,
    /// Its broken links.
    pub links: Arc<Report>,
}

/// Moves and splits bundles, and reports their load. A request for another broker's bundle is passed on to it.
pub struct Balancing {
    pub(super) topics: Arc<Topics>,
    pub(super) cluster: Arc<Cluster>,
    handovers: AtomicU64,
    splits: AtomicU64,
    pub(super) evictions: AtomicU64,
    pub(super) isolations: AtomicU64,
    /// True from the start of an isolation until the broker has a lease again.
    pub(crate) isolated: watch::Sender<bool>,
    pub(super) reports: LinkReports,
}

impl Balancing {
    pub(crate) fn new(
        topics: Arc<Topics>,
        cluster: Arc<Cluster>,
        isolated: watch::Sender<bool>,
    ) -> Arc<Self> {
        let reports = LinkReports::new(topics.storage.clone(), &cluster.member().id);
        Arc::new(Self {
            topics,
            cluster,
            handovers: Default::default(),
            splits: Default::default(),
            evictions: Default::default(),
            isolations: Default::default(),
            isolated,
            reports,
        })
    }

    /// Whether this is a broker of a cluster, and not a standalone server.
    #[must_use]
    pub fn in_cluster(&self) -> bool {
        self.assigner().is_some()
    }

    /// Whether this broker has begun to shut down.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.topics.bundles.leaving.is_cancelled()
    }

    /// Fails while this broker is outside the cluster because its links are broken.
    pub fn check_connected(&self) -> Result<(), Unhealthy> {
        if *self.isolated.borrow() { Err(Unhealthy::isolated()) } else { Ok(()) }
    }

    /// The reports of all brokers that are involved in a fault.
    #[must_use]
    pub fn link_reports(&self) -> Vec<Arc<Report>> {
        self.reports.current()
    }

    /// Counts of this broker's moves, splits and evictions.
    #[must_use]
    pub fn stats(&self) -> BalancingStats {
        let [handovers, splits, evictions] =
            [&self.handovers, &self.splits, &self.evictions].map(|n| n.load(Relaxed));
        let load = self.load();
        BalancingStats {
            score: load.total().score(),
            bundles: load.bundles.len() as u64,
            cpu_percent: load.cpu_percent,
            broker: load.name,
            handovers,
            splits,
            evictions,
            isolations: self.isolations.load(Relaxed),
            is_isolated: *self.isolated.borrow(),
            links: self.reports.own().unwrap_or_default(),
        }
    }

    /// This broker's load report.
    #[must_use]
    pub fn load(&self) -> BrokerLoad {
        self.load_of(self.topics.bundles.ownership.bundles())
    }

    /// The report for the leader, which has the bundles that it may want to move or split.
    fn short_load(&self) -> BrokerLoad {
        let context = &self.topics.context;
        let ownership = &self.topics.bundles.ownership;
        if ownership.count() <= IDLE_BUNDLES_MAX {
            return self.load();
        }
        let mut listed =
            self.topics.load_meter.active(Duration::from_millis(context.config.balancer.cooldown_ms));
        listed.retain(|bundle| ownership.held(bundle).is_some());
        listed.extend(
            self.assigner().into_iter().flat_map(|it| it.misplaced(ownership)).take(IDLE_BUNDLES_MAX),
        );
        let load = self.load_of(listed);
        BrokerLoad { idle_bundles: ownership.count().saturating_sub(load.bundles.len()), ..load }
    }

    fn load_of(&self, owned: Vec<Bundle>) -> BrokerLoad {
        let bundles = &self.topics.bundles;
        let meter = &self.topics.load_meter;
        // The bundles of a deleted namespace keep their owner.
        let owned = owned.into_iter().filter(|bundle| bundles.namespaces.boundaries().contains(bundle));
        BrokerLoad {
            broker: self.cluster.member().id.clone(),
            name: self.cluster.member().name().to_owned(),
            cpu_percent: meter.cpu_percent(),
            leaving: self.is_leaving(),
            bundles: meter.sample(owned.collect()),
            idle_bundles: 0,
            millicores: match self.topics.context.config.capacity_millicores {
                0 => std::thread::available_parallelism().map_or(0, |cores| 1000 * cores.get() as u32),
                configured => configured,
            },
        }
    }

    /// The running broker with this name, which is the address of its HTTP port or else of its Pulsar port.
    pub async fn broker_named(&self, name: &str) -> Result<Member, BundleError> {
        let mut members = self.cluster.live_members().await?.into_iter();
        let found = members.find(|member| member.name() == name || member.id == name);
        found.ok_or_else(|| BundleError::UnknownBroker(name.to_owned()))
    }

    /// The bundles that a broker owns, in order.
    pub async fn bundles_of(&self, broker: &Member) -> Result<Vec<Bundle>, BundleError> {
        let storage = &self.topics.storage;
        let boundaries = self.topics.bundles.namespaces.boundaries();
        let owners = list_all(&*storage.metadata, &storage.keys.all_owners_prefix())
            .await
            .map_err(BundleError::unavailable)?;
        let own = owners
            .iter()
            .filter(|stored| Owner::decode(&stored.value).is_ok_and(|owner| owner.member.id == broker.id));
        let bundles = own.filter_map(|stored| storage.keys.bundle_of_owner_key(&stored.key));
        Ok(bundles.filter(|bundle| boundaries.contains(bundle)).collect())
    }

    /// Moves a bundle to the broker `to`, or else to the least loaded other broker. If there is none, or `to`
    /// is the owner, only the bundle's topics are unloaded.
    pub async fn unload(self: &Arc<Self>, bundle: &Bundle, to: Option<&str>) -> Result<(), BundleError> {
        let owner = match (self.topics.bundles.ownership.find(bundle).await?, to, self.handover(bundle)) {
            (Some(owner), ..) => owner,
            (None, Some(to), Some(handover)) => {
                let peer = handover.named_successor(to).await?;
                match self.topics.bundles.assign(handover.assigner, bundle, &peer, true).await? {
                    BundleOwner::Remote(member) if member.id == to => return Ok(()),
                    owner => owner,
                }
            }
            (None, Some(to), None) if to != self.cluster.member().id => {
                return Err(BundleError::UnknownBroker(to.to_owned()));
            }
            (None, ..) => return Ok(()),
        };
        self.send_to_owner(owner, Request::Move { bundle: bundle.clone(), to: to.map(str::to_owned) }).await
    }

    /// Splits a bundle, and returns the new bundles. They stay on the same broker.
    pub async fn split(self: &Arc<Self>, bundle: &Bundle, at: SplitAt) -> Result<Vec<Bundle>, BundleError> {
        let owner = self.topics.bundles.resolve(bundle).await?;
        let points: Vec<u32> =
            self.send_to_owner(owner, Request::Split { bundle: bundle.clone(), at }).await?;
        self.topics.bundles.namespaces.boundaries().reload(&bundle.namespace).await?;
        split_points::children(bundle, &points)
    }

    /// Takes no more bundles, and hands those that it owns over to other brokers, if there are any.
    pub(crate) async fn leave(self: &Arc<Self>) {
        self.topics.bundles.leaving.cancel();
        let mut bundles = self.load().bundles;
        if bundles.len() > IDLE_BUNDLES_MAX {
            bundles.retain(|it| self.topics.cursor_logs.contains(&it.bundle));
        }
        // The assigner balances best when it places the largest bundles first.
        bundles.sort_by(|a, b| b.load.score().total_cmp(&a.load.score()));
        let at_once = bundles.len().div_ceil(SHUTDOWN_STEPS).max(1);
        let hand_over = async |bundle: Bundle| {
            let Some(handover) = self.handover(&bundle) else { return };
            if let Some(successor) = handover.best_successor().await
                && handover.run(&successor, false).await.is_ok()
            {
                self.handovers.fetch_add(1, Relaxed);
            }
        };
        futures::stream::iter(bundles).for_each_concurrent(at_once, |load| hand_over(load.bundle)).await;
    }

    /// Answers a control request. The work continues if the caller is cancelled.
    pub(crate) fn handle(self: &Arc<Self>, request: Request) -> BoxFuture<'_, Bytes> {
        Box::pin(async move {
            let refuse = |error| encode_answer(&Err::<(), BundleError>(error), &[]);
            let balancing = self.clone();
            let (done, response) = oneshot::channel();
            let work = async move { drop(done.send(balancing.answer(request).await)) };
            self.topics.context.tasks.spawn("control request", OnFailure::Log, work);
            response.await.unwrap_or_else(|_| refuse(BundleError::unavailable("the broker is stopping")))
        })
    }

    pub(super) fn assigner(&self) -> Option<&Assigner> {
        self.topics.bundles.assigner.as_deref()
    }

    /// Sends a request to a broker, which may be this one.
    pub(super) async fn send<T: DeserializeOwned>(
        self: &Arc<Self>,
        peer: &Peer,
        request: Request,
    ) -> Result<T, BundleError> {
        match self.assigner().filter(|_| peer.member.id != self.cluster.member().id) {
            Some(assigner) => request.send(&assigner.link, peer).await,
            None => self.send_to_self(request).await,
        }
    }

    async fn send_to_self<T: DeserializeOwned>(self: &Arc<Self>, request: Request) -> Result<T, BundleError> {
        let answer = decode_call(self.handle(request).await);
        answer.ok_or_else(|| BundleError::unavailable("the response is malformed"))?.0
    }

    async fn send_to_owner<T: DeserializeOwned>(
        self: &Arc<Self>,
        owner: BundleOwner,
        request: Request,
    ) -> Result<T, BundleError> {
        let BundleOwner::Remote(member) = owner else { return self.send_to_self(request).await };
        match self.assigner().and_then(|assigner| assigner.peers.get(&member.id)) {
            Some(peer) => self.send(&peer, request).await,
            None => Err(BundleError::NotOwner(Box::new(member))),
        }
    }

    fn handover<'a>(&'a self, bundle: &'a Bundle) -> Option<Handover<'a>> {
        Some(Handover { topics: &self.topics, assigner: self.assigner()?, bundle })
    }

    async fn answer(&self, request: Request) -> Bytes {
        match request {
            Request::Ping => {
                let lease = self.topics.storage.lease.held().map(|(lease, _)| lease.0);
                let status = Status { process: self.topics.context.boot, lease, leaving: self.is_leaving() };
                // Brokers ping each other, so large answers check both directions.
                encode_answer(&Ok::<_, BundleError>(status), &PING_PADDING)
            }
            Request::Load(totals) => {
                self.assigner().into_iter().for_each(|assigner| assigner.set_loads(totals.clone()));
                encode_answer(&Ok::<_, BundleError>(self.short_load()), &[])
            }
            Request::Take { bundle, from, cooldown } => {
                encode_answer(&self.take(&bundle, from, cooldown).await, &[])
            }
            Request::Move { bundle, to } => encode_answer(&self.move_own(&bundle, to.as_deref()).await, &[]),
            Request::Split { bundle, at } => encode_answer(&self.split_own(&bundle, at).await, &[]),
        }
    }

    async fn take(&self, bundle: &Bundle, from: Option<u64>, cooldown: bool) -> Result<Member, BundleError> {
        if self.is_leaving() {
            return Err(BundleError::Unavailable(format!(
                "broker {} is shutting down",
                self.cluster.member().id
            )));
        }
        if let BundleOwner::Remote(member) = self.topics.bundles.ownership.acquire(bundle, from).await? {
            return Ok(member);
        }
        if cooldown {
            self.topics.load_meter.moved_here(bundle);
        }

        Ok(self.cluster.member().clone())
    }

    async fn move_own(&self, bundle: &Bundle, to: Option<&str>) -> Result<(), BundleError> {
        let successor = match (self.handover(bundle), to) {
            (_, Some(to)) if to == self.cluster.member().id => None,
            (Some(handover), Some(to)) => Some((handover.named_successor(to).await?, handover)),
            (Some(handover), None) => handover.best_successor().await.zip(Some(handover)),
            (None, Some(to)) => return Err(BundleError::UnknownBroker(to.to_owned())),
            (None, None) => None,
        };
        match successor {
            Some((successor, handover)) => {
                handover.run(&successor, true).await?;
                self.handovers.fetch_add(1, Relaxed);
            }
            None => drop(join_all(self.topics.loaded_in(bundle).iter().map(|topic| topic.unload())).await),
        }
        Ok(())
    }

    async fn split_own(&self, bundle: &Bundle, at: SplitAt) -> Result<Vec<u32>, BundleError> {
        let local =
            NewOwner { member: self.cluster.member().clone(), tls: self.cluster.addresses().tls.clone() };
        let span = span!("bundle.split", bundle = %bundle);
        let children = traced(span, split::run(&self.topics, bundle, at, &local)).await?;
        self.splits.fetch_add(1, Relaxed);

        Ok(children.iter().skip(1).map(|child| child.range.lower()).collect())
    }
}
