//! The verdict on each kind of fault.

use super::*;
use std::ops::Range;

struct Cluster(Vec<Report>);

impl Cluster {
    fn of(size: u64) -> Self {
        let node = |process| Node { name: String::new(), process };
        Self((0..size).map(|process| Report { broker: node(process), ..Report::default() }).collect())
    }

    /// `from` reports `to`, which has not replied.
    fn misses(mut self, from: usize, to: usize) -> Self {
        let target = self.0[to].broker.clone();
        self.0[from].unreachable_brokers.insert(target);
        self
    }

    /// Breaks links between running brokers in one direction.
    fn cut(mut self, from: Range<usize>, to: Range<usize>) -> Self {
        for (a, b) in from.flat_map(|a| to.clone().map(move |b| (a, b))).filter(|(a, b)| a != b) {
            self = self.misses(a, b);
            self.0[b].reported_by.insert(a as u64);
        }
        self
    }

    fn isolated(mut self, broker: usize) -> Self {
        self.0[broker].is_isolated = true;
        self
    }

    fn quorums(mut self, all: &[Quorums]) -> Self {
        self.0.iter_mut().zip(all).for_each(|(report, quorums)| report.quorums = *quorums);
        self
    }

    fn verdict(&self) -> [Vec<u64>; 2] {
        let members = self.0.iter().filter(|it| !it.is_isolated).map(|it| it.broker.clone()).collect();
        let stored: Vec<_> = self.0.iter().filter(|it| !it.is_empty()).cloned().map(Arc::new).collect();
        let Verdict { unresponsive, cut_off } = Verdict::of(&members, &stored);
        [unresponsive.iter().map(|it| it.process).collect(), cut_off.keys().map(|it| it.process).collect()]
    }

    #[track_caller]
    fn expect(&self, evicted: &[u64], isolated: &[u64]) {
        assert_eq!(self.verdict(), [evicted, isolated]);
    }
}

#[test]
fn a_frozen_broker_is_evicted_when_two_peers_or_its_only_peer_report_it() {
    Cluster::of(3).misses(1, 0).expect(&[], &[]);
    Cluster::of(3).misses(1, 0).misses(2, 0).expect(&[0], &[]);
    Cluster::of(100).misses(1, 0).misses(2, 0).expect(&[0], &[]);
    Cluster::of(2).misses(1, 0).expect(&[0], &[]);
    Cluster::of(3).isolated(1).misses(1, 0).expect(&[], &[]);
}

#[test]
fn the_only_running_broker_stays_and_evicts_nobody() {
    Cluster::of(3).misses(0, 1).misses(0, 2).expect(&[], &[]);
}

#[test]
fn a_broker_that_is_cut_off_in_either_direction_leaves() {
    Cluster::of(3).cut(0..1, 1..3).expect(&[], &[0]);
    Cluster::of(3).cut(1..3, 0..1).expect(&[], &[0]);
    Cluster::of(100).cut(0..33, 33..100).expect(&[], &Vec::from_iter(0..33));
}

#[test]
fn one_end_of_a_single_broken_link_leaves() {
    Cluster::of(3).cut(0..2, 0..2).expect(&[], &[1]);
    Cluster::of(3).cut(0..2, 0..2).isolated(0).expect(&[], &[0]);
}

#[test]
fn nobody_leaves_if_all_are_affected_alike() {
    Cluster::of(2).cut(0..2, 0..2).expect(&[], &[]);
    Cluster::of(3).cut(0..3, 0..3).expect(&[], &[]);
    Cluster::of(4).cut(0..2, 2..4).expect(&[], &[]);
    Cluster::of(3).quorums(&[Quorums::Unreachable; 3]).isolated(0).expect(&[], &[]);
}

#[test]
fn nobody_leaves_while_a_report_is_incomplete() {
    let mut cluster = Cluster::of(5).cut(0..1, 1..2);
    cluster.0[0].is_checking = true;
    cluster.expect(&[], &[]);
    cluster.isolated(1).expect(&[], &[1]);
}

#[test]
fn a_broker_without_a_quorum_leaves_only_for_one_that_has_a_quorum() {
    let lacking = [Quorums::Unreachable, Quorums::Reachable, Quorums::Unreachable];
    Cluster::of(3).quorums(&lacking[..1]).expect(&[], &[]);
    Cluster::of(3).quorums(&lacking).expect(&[], &[0, 2]);
    Cluster::of(2).quorums(&lacking).cut(0..2, 0..2).expect(&[], &[0]);
    Cluster::of(2).quorums(&lacking).misses(0, 1).expect(&[1], &[]);
}

#[test]
fn an_isolated_broker_returns_when_it_has_healed_or_another_is_worse() {
    Cluster::of(3).isolated(0).expect(&[], &[]);
    Cluster::of(3).isolated(0).cut(2..3, 0..2).expect(&[], &[2]);
    Cluster::of(2).isolated(0).cut(0..1, 1..2).expect(&[], &[0]);
}

#[test]
fn no_set_of_broken_links_causes_a_cascade() {
    let pairs: Vec<_> = (0..5).flat_map(|a| (0..a).map(move |b| (a, b))).collect();
    for mask in 0..1 << pairs.len() {
        let broken = pairs.iter().enumerate().filter(|(bit, _)| mask >> bit & 1 == 1);
        let cluster = broken.fold(Cluster::of(5), |it, (_, &(a, b))| it.cut(a..a + 1, b..b + 1));
        let [_, leaving] = cluster.verdict();
        assert!(leaving.len() < 3);
        leaving.iter().fold(cluster, |it, broker| it.isolated(*broker as usize)).expect(&[], &leaving);
    }
}
