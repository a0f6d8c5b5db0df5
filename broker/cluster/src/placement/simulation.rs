//! Runs the balancer on a model of a cluster, with noisy measurements.

use super::plan::{Action, ActionKind, Balancer, Cluster};
use super::{BalancerConfig, BrokerLoad, BundleLoad, Load, Rules, split_points};
use geminga_broker_catalog::{IsolationPolicy, PlacementPolicies};
use geminga_common::names::{Bundle, Bundles, NamespaceName};
use geminga_common::rng::Rng;
use std::collections::BTreeMap;

struct Modelled {
    owner: usize,
    topics: u64,
    rate: f64,
    moved_at: Option<u64>,
    moves: u32,
}

struct Model {
    brokers: usize,
    /// The sizes of the first brokers.
    millicores: Vec<u32>,
    bundles: BTreeMap<Bundle, Modelled>,
    rules: Rules,
    config: BalancerConfig,
    balancer: Balancer,
    rng: Rng,
    now_ms: u64,
    /// Each rate is measured with an error of up to this share.
    noise: f64,
}

impl Model {
    fn new(brokers: usize, seed: u64) -> Self {
        Self {
            brokers,
            millicores: Vec::new(),
            bundles: Default::default(),
            rules: Default::default(),
            config: Default::default(),
            balancer: Default::default(),
            rng: Rng::seeded(seed),
            now_ms: 0,
            noise: 0.2,
        }
    }

    /// Adds a namespace. `bundle` returns the owner, the number of topics and the rate of each bundle.
    fn add(&mut self, name: &str, count: u32, mut bundle: impl FnMut(&mut Rng) -> (usize, u64, f64)) {
        for range in Bundles::default_of(count).ranges() {
            let (owner, topics, rate) = bundle(&mut self.rng);
            let name = Bundle { namespace: NamespaceName::parse(name).unwrap(), range };
            self.bundles.insert(name, Modelled { owner, topics, rate, moved_at: None, moves: 0 });
        }
    }

    fn reports(&mut self) -> Vec<BrokerLoad> {
        let idle = |n: usize| BrokerLoad {
            millicores: self.millicores.get(n).copied().unwrap_or(0),
            idle_bundles: 0,
            broker: format!("{n}:1"),
            name: format!("{n}:2"),
            cpu_percent: 0.0,
            leaving: false,
            bundles: Vec::new(),
        };
        let mut reports: Vec<BrokerLoad> = (0..self.brokers).map(idle).collect();
        for (bundle, model) in &self.bundles {
            let messages_in = model.rate * (1.0 + self.noise * (self.rng.below(2001) as f64 / 1000.0 - 1.0));
            let load = Load { topics: model.topics, messages_in, ..Load::default() };
            let moved_ms_ago = model.moved_at.map(|at| self.now_ms - at);
            reports[model.owner].bundles.push(BundleLoad { bundle: bundle.clone(), load, moved_ms_ago });
        }
        reports
    }

    /// Runs the balancer for this long, and returns the number of its actions.
    fn run(&mut self, seconds: u64) -> usize {
        let mut count = 0;
        for _ in 0..seconds * 1000 / self.config.interval_ms {
            self.now_ms += self.config.interval_ms;
            let brokers = self.reports();
            let bundle_count =
                |name: &NamespaceName| Some(self.bundles.keys().filter(|b| b.namespace == *name).count());
            let cluster = Cluster {
                brokers: &brokers,
                rules: &self.rules,
                config: &self.config,
                bundle_count: &bundle_count,
            };
            let actions = self.balancer.round(&cluster);
            count += actions.len();
            actions.into_iter().for_each(|action| self.apply(action));
        }
        count
    }

    fn apply(&mut self, Action { owner, bundle, kind }: Action) {
        let model = self.bundles.remove(&bundle).unwrap();
        assert_eq!(owner, format!("{}:1", model.owner));
        match kind {
            ActionKind::MoveTo(to) => {
                let owner = to.strip_suffix(":1").unwrap().parse().unwrap();
                self.bundles.insert(
                    bundle,
                    Modelled { owner, moved_at: Some(self.now_ms), moves: model.moves + 1, ..model },
                );
            }
            ActionKind::Split => {
                let children =
                    split_points::children(&bundle, &[split_points::middle(bundle.range)]).unwrap();
                for (child, topics) in children.into_iter().zip([model.topics / 2, model.topics.div_ceil(2)])
                {
                    let rate = model.rate * topics as f64 / model.topics as f64;
                    self.bundles.insert(child, Modelled { topics, rate, moved_at: None, ..model });
                }
            }
        }
    }

    /// Each broker's share of the true load.
    fn shares(&self) -> Vec<f64> {
        let mut loads = vec![0.0; self.brokers];
        self.bundles.values().for_each(|model| loads[model.owner] += model.rate + model.topics as f64);
        let total: f64 = loads.iter().sum();
        loads.into_iter().map(|load| load / total).collect()
    }
}

#[test]
fn a_hundred_brokers_with_ten_thousand_bundles_converge_and_stay() {
    let mut model = Model::new(100, 1);
    // Half of the brokers have just joined, and rates differ by a factor of 500.
    for n in 0..100 {
        model.add(&format!("t/n{n}"), 100, |rng| {
            (rng.below(50) as usize, 1 + rng.below(20), 2f64.powi(rng.below(10) as i32))
        });
    }
    let moves = model.run(60);
    let shares = model.shares();
    assert!(shares.iter().all(|share| (0.008..=0.012).contains(share)), "{shares:?}");
    assert!((500..2500).contains(&moves), "{moves} moves");
    assert_eq!(model.run(70), 0, "no action after the cooldown either");
    assert_eq!(model.bundles.len(), 10_000);
    assert!(model.bundles.values().all(|bundle| bundle.moves <= 1), "no bundle moves twice");
}

#[test]
fn four_bundles_spread_over_brokers_that_join_and_then_stay() {
    for seed in 0..20 {
        // With few bundles per broker, errors do not cancel out. They must stay below the tolerance.
        let mut model = Model { noise: 0.1, ..Model::new(2, seed) };
        model.add("t/n", 4, |rng| (0, 40 + rng.below(21), 100.0));
        model.run(30);
        assert!(model.shares().iter().all(|share| *share <= 0.6), "{seed}: {:?}", model.shares());
        model.brokers = 3;
        model.run(60);
        assert!(model.shares()[2] >= 0.2, "{seed}: {:?}", model.shares());
        model.run(300);
        assert_eq!(model.run(600), 0, "{seed}: {:?}", model.shares());
        assert!(model.bundles.len() <= 12, "{seed}: {} bundles", model.bundles.len());
    }
}

#[test]
fn brokers_get_load_in_proportion_to_their_size() {
    for first in 0..3 {
        // The size of the third is unknown.
        let mut model = Model { millicores: vec![1000, 4000], noise: 0.1, ..Model::new(3, 1) };
        model.add("t/n", 4, |_| (first, 64, 1000.0));
        model.run(900);
        for (share, size) in model.shares().into_iter().zip([1.0, 4.0, 2.5]) {
            assert!((0.75..1.25).contains(&(share * 7.5 / size)), "{first}: {:?}", model.shares());
        }
        assert_eq!(model.run(600), 0);
    }
}

#[test]
fn one_busy_topic_a_short_burst_and_an_idle_cluster_cause_no_action() {
    let mut model = Model::new(3, 1);
    model.add("t/idle", 4, |_| (0, 2, 0.0));
    assert_eq!(model.run(60), 0);
    model.add("t/busy", 1, |_| (1, 1, 100_000.0));
    assert_eq!(model.run(60), 0);
    model.add("t/idle", 4, |_| (0, 2, 1000.0));
    assert_eq!(model.run(6), 0);
    model.add("t/idle", 4, |_| (0, 2, 0.0));
    assert_eq!(model.run(60), 0);
}

#[test]
fn oversized_bundles_are_split_up_to_the_namespace_limit() {
    let mut model = Model::new(1, 1);
    model.add("t/n", 1, |_| (0, 3500, 0.0));
    model.run(60);
    assert_eq!(model.bundles.len(), 4);
    model.config.bundle_topics_max = 2;
    model.config.namespace_bundles_max = 7;
    model.run(60);
    assert_eq!(model.bundles.len(), 7);
}

#[test]
fn isolation_applies_even_if_balancing_is_off() {
    let mut model = Model::new(4, 1);
    let namespaces = vec!["t/own".into()];
    let primary = vec!["[23]".into()];
    let policy = IsolationPolicy {
        namespaces,
        primary,
        secondary: Vec::new(),
        min_available: 1,
        usage_threshold: 100,
    };
    let policies = PlacementPolicies { isolation: [("p".into(), policy)].into(), ..Default::default() };
    model.rules = Rules::new(&policies, Vec::new());
    model.config.auto_move = false;
    model.add("t/own", 4, |_| (0, 10, 1000.0));
    model.add("t/shared", 4, |_| (0, 10, 50.0));
    assert_eq!(model.run(120), 4);
    let owners = |model: &Model| model.bundles.values().map(|bundle| bundle.owner).collect::<Vec<_>>();
    assert!(owners(&model)[..4].iter().all(|owner| *owner >= 2) && owners(&model)[4..] == [0; 4]);
    model.config.auto_move = true;
    model.run(120);
    assert_eq!(owners(&model)[4..].iter().sum::<usize>(), 2, "{:?}", owners(&model));
}
