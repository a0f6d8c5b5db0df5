//! The balancer: turns load reports into moves and splits. It does no I/O.
//!
//! A broker's load counts in relation to its size. A move for balance always lowers the higher load of two brokers.
//! Under steady load the moves therefore end. Three rules keep noise from restarting them: a gap must exceed
//! the tolerance before bundles move, but is then closed to half of it; it must last for several reports; and
//! a bundle that has moved stays for a cooldown.

use super::load::{BrokerLoad, BundleLoad, relative_size};
use super::rules::Rules;
use super::settings::BalancerConfig;
use geminga_common::names::{Bundle, NamespaceName};
use std::collections::{HashMap, HashSet};

/// The number of consecutive reports that must call for action.
const REPORTS_BEFORE_ACTION: u32 = 4;
/// The smallest difference of two brokers' scores that is worth a move.
const GAP_MIN: f64 = 30.0;
/// The cost of a move, as a share of the bundle's score. The busier broker's load must fall by more.
const MOVE_COST: f64 = 0.25;
/// The most bundles that leave one broker, and that are split on it, in one round.
const ACTIONS_PER_BROKER: usize = 8;

/// What the owner of a bundle should do with it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Action {
    /// The owner's id.
    pub owner: String,
    /// The bundle.
    pub bundle: Bundle,
    /// A move or a split.
    pub kind: ActionKind,
}

/// The kinds of [`Action`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ActionKind {
    /// Hands the bundle over to this broker.
    MoveTo(String),
    /// Splits the bundle.
    Split,
}

/// The input of one round.
pub struct Cluster<'a> {
    /// The reports of the brokers that are not leaving.
    pub brokers: &'a [BrokerLoad],
    /// The brokers that may serve each namespace.
    pub rules: &'a Rules,
    /// The balancer's settings.
    pub config: &'a BalancerConfig,
    /// The number of bundles in a namespace; `None` if its bundles cannot be split.
    pub bundle_count: &'a (dyn Fn(&NamespaceName) -> Option<usize> + Sync),
}

/// Acts only when several reports in a row call for it.
#[derive(Default)]
pub struct Balancer {
    /// The number of consecutive reports that have called for action.
    streak: u32,
}

impl Balancer {
    /// Returns the actions for one round of reports. They must have finished before the next round.
    pub fn round(&mut self, cluster: &Cluster<'_>) -> Vec<Action> {
        let actions = plan(cluster);
        self.streak = if actions.is_empty() { 0 } else { self.streak + 1 };
        if self.streak < REPORTS_BEFORE_ACTION {
            return Vec::new();
        }
        self.streak = 0;
        actions
    }
}

fn plan(cluster: &Cluster<'_>) -> Vec<Action> {
    let tolerance = cluster.config.tolerance_percent as f64 / 100.0;
    let mut plan = Plan::new(cluster);
    plan.move_misplaced();
    plan.split_oversized();
    if cluster.config.auto_move {
        if (0..plan.scores.len()).any(|from| plan.best_move(from, tolerance, true).is_some()) {
            plan.even_out(tolerance / 2.0);
        }
        plan.split_immovable(tolerance);
    }
    plan.actions
}

/// The actions so far, and the loads that they would lead to.
struct Plan<'a> {
    cluster: &'a Cluster<'a>,
    /// Each broker's size, as a multiple of the mean.
    sizes: Vec<f64>,
    /// Each broker's score, divided by its size.
    scores: Vec<f64>,
    eligible: HashMap<&'a NamespaceName, Vec<usize>>,
    actions: Vec<Action>,
    /// The bundles that have an action, by the index of their owner.
    taken: Vec<HashSet<&'a Bundle>>,
    splits: HashMap<&'a NamespaceName, usize>,
}

impl<'a> Plan<'a> {
    fn new(cluster: &'a Cluster<'a>) -> Self {
        let brokers: Vec<_> =
            cluster.brokers.iter().map(|load| (load.name.as_str(), load.cpu_percent)).collect();
        let mut eligible = HashMap::new();
        for BundleLoad { bundle, .. } in cluster.brokers.iter().flat_map(|broker| &broker.bundles) {
            eligible
                .entry(&bundle.namespace)
                .or_insert_with(|| cluster.rules.eligible(&bundle.namespace, &brokers));
        }
        let millicores = || cluster.brokers.iter().map(|broker| broker.millicores);
        let sizes: Vec<_> = millicores().map(relative_size(millicores().collect())).collect();
        let scores =
            cluster.brokers.iter().zip(&sizes).map(|(broker, size)| broker.total().score() / size).collect();
        let taken = vec![HashSet::new(); brokers.len()];
        Self { cluster, sizes, scores, eligible, actions: Vec::new(), taken, splits: HashMap::new() }
    }

    /// The broker's bundles that may still get an action in this round.
    fn free_bundles(&self, broker: usize) -> Vec<&'a BundleLoad> {
        let taken = &self.taken[broker];
        let bundles = self.cluster.brokers[broker].bundles.iter();
        bundles.filter(|load| taken.len() < ACTIONS_PER_BROKER && !taken.contains(&load.bundle)).collect()
    }

    fn least_loaded(&self, namespace: &NamespaceName) -> Option<usize> {
        self.eligible[namespace].iter().copied().min_by(|a, b| self.scores[*a].total_cmp(&self.scores[*b]))
    }

    fn is_cooling_down(&self, load: &BundleLoad) -> bool {
        load.moved_ms_ago.is_some_and(|ms| ms < self.cluster.config.cooldown_ms)
    }

    /// The best destination of a bundle and the gap to it, if that gap exceeds the tolerance.
    fn gap(&self, from: usize, load: &BundleLoad, tolerance: f64) -> Option<(usize, f64)> {
        let to = self.least_loaded(&load.bundle.namespace)?;
        let high = self.scores[from];
        let low = self.scores[to];
        (high - low > GAP_MIN.max(tolerance * (high + low))).then_some((to, high - low))
    }

    /// The move that lowers the load of `from` most without making the destination the busier one by as much.
    fn best_move(&self, from: usize, tolerance: f64, obey_cooldown: bool) -> Option<(&'a BundleLoad, usize)> {
        let bundles = self.free_bundles(from).into_iter();
        let moves =
            bundles.filter(|load| !(obey_cooldown && self.is_cooling_down(load))).filter_map(|load| {
                let (to, gap) = self.gap(from, load, tolerance)?;
                let score = load.load.score();
                let relief = score / self.sizes[from];
                let gain = relief.min(gap - score / self.sizes[to]) - MOVE_COST * relief;
                (gain > 0.0).then_some((gain, load, to))
            });
        moves.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, load, to)| (load, to))
    }

    fn add(&mut self, owner: usize, load: &'a BundleLoad, kind: ActionKind) {
        self.taken[owner].insert(&load.bundle);
        let owner = self.cluster.brokers[owner].broker.clone();
        self.actions.push(Action { owner, bundle: load.bundle.clone(), kind });
    }

    fn add_move(&mut self, from: usize, load: &'a BundleLoad, to: usize) {
        self.scores[from] -= load.load.score() / self.sizes[from];
        self.scores[to] += load.load.score() / self.sizes[to];
        self.add(from, load, ActionKind::MoveTo(self.cluster.brokers[to].broker.clone()));
    }

    fn may_split(&self, load: &BundleLoad) -> bool {
        let config = self.cluster.config;
        let namespace = &load.bundle.namespace;
        let planned = self.splits.get(namespace).copied().unwrap_or(0);
        let has_room = |count: usize| ((count + planned) as u64) < config.namespace_bundles_max;
        config.auto_split
            && load.load.topics >= 2
            && (self.cluster.bundle_count)(namespace).is_some_and(has_room)
    }

    fn add_split(&mut self, owner: usize, load: &'a BundleLoad) {
        *self.splits.entry(&load.bundle.namespace).or_default() += 1;
        self.add(owner, load, ActionKind::Split);
    }

    /// Moves bundles away from brokers that may not serve them.
    fn move_misplaced(&mut self) {
        for from in 0..self.scores.len() {
            let mut bundles = self.free_bundles(from);
            bundles.retain(|load| {
                !self.is_cooling_down(load) && !self.eligible[&load.bundle.namespace].contains(&from)
            });
            for load in bundles {
                let to = self.least_loaded(&load.bundle.namespace);
                if let Some(to) = to.filter(|_| self.taken[from].len() < ACTIONS_PER_BROKER) {
                    self.add_move(from, load, to);
                }
            }
        }
    }

    fn split_oversized(&mut self) {
        let config = self.cluster.config;
        for owner in 0..self.scores.len() {
            for bundle in self.free_bundles(owner) {
                let load = &bundle.load;
                let is_oversized = load.topics > config.bundle_topics_max
                    || load.producers + load.consumers > config.bundle_clients_max
                    || load.messages_in + load.messages_out > config.bundle_messages_max as f64
                    || load.bytes_in + load.bytes_out > config.bundle_throughput_max.0 as f64;
                if is_oversized && self.taken[owner].len() < ACTIONS_PER_BROKER && self.may_split(bundle) {
                    self.add_split(owner, bundle);
                }
            }
        }
    }

    /// Moves bundles from the busiest brokers until no move is worth its cost.
    fn even_out(&mut self, tolerance: f64) {
        let mut sources: Vec<usize> = (0..self.scores.len()).collect();
        while let Some(at) =
            (0..sources.len()).max_by(|a, b| self.scores[sources[*a]].total_cmp(&self.scores[sources[*b]]))
        {
            match self.best_move(sources[at], tolerance, true) {
                Some((load, to)) => self.add_move(sources[at], load, to),
                None => drop(sources.swap_remove(at)),
            }
        }
    }

    /// Splits the largest bundle of each overloaded broker whose bundles are all too large to move. A split
    /// cannot be undone, so this waits for a round without other actions.
    fn split_immovable(&mut self, tolerance: f64) {
        let brokers = 0..self.scores.len();
        if !self.actions.is_empty()
            || brokers.clone().any(|from| self.best_move(from, tolerance, false).is_some())
        {
            return;
        }
        for owner in brokers {
            let mut bundles = self.free_bundles(owner);
            bundles.retain(|load| self.gap(owner, load, tolerance).is_some() && self.may_split(load));
            if let Some(load) = bundles.into_iter().max_by(|a, b| a.load.score().total_cmp(&b.load.score())) {
                self.add_split(owner, load);
            }
        }
    }
}
