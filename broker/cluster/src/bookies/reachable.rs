//! Whether the bookies that one broker reaches suffice for the quorums in use.

use geminga_bookie_client::quorum::QuorumSpec;
use geminga_bookie_client::registry::View;
use geminga_bookie_client::registry::record::NodeState;
use geminga_bookie_client::registry::settings::Preference;
use geminga_bookie_client::rpc::BookieRef;
use std::collections::BTreeSet;

/// The running bookies that take new ledgers.
#[must_use]
pub fn writable(view: &View) -> BTreeSet<BookieRef> {
    let running = view.bookies.iter().filter_map(|(id, known)| {
        let record = known.live.as_ref().and(known.record.as_ref())?;
        let bookie = BookieRef { id: id.clone(), incarnation: record.incarnation };
        (record.state == NodeState::ReadWrite).then_some(bookie)
    });
    running.collect()
}

/// Sets of bookies, each with the number of them that a broker must reach.
#[derive(Default)]
pub struct Requirements(BTreeSet<(Vec<BookieRef>, usize)>);

impl Requirements {
    /// `policies` has the `tenant/namespace` and quorum of each persistence policy. A quorum for which too few of
    /// the `bookies` exist is left out, because no broker could serve it.
    #[must_use]
    pub fn new(
        view: &View,
        bookies: &BTreeSet<BookieRef>,
        default: QuorumSpec,
        policies: &[(String, QuorumSpec)],
    ) -> Self {
        let affinities = &view.settings.affinities;
        let of_policies =
            policies.iter().map(|(name, it)| (affinities.contains_key(name).then_some(name), *it));
        let of_default = affinities.keys().map(Some).chain([None]).map(|name| (name, default));
        // A new ensemble has its vacant positions side by side, so one write quorum contains them all.
        let needed = |it: QuorumSpec| (it.ensemble() - it.write() + it.ack()) as usize;
        let distinct: BTreeSet<_> =
            of_policies.chain(of_default).map(|(name, it)| (name, needed(it))).collect();
        let all = distinct.into_iter().map(|(namespace, needed)| {
            let is_allowed = |it: &&BookieRef| {
                namespace.is_none_or(|name| view.settings.preference(name, &it.id) != Preference::Outside)
            };
            (bookies.iter().filter(is_allowed).cloned().collect::<Vec<_>>(), needed)
        });
        Self(all.filter(|(among, needed)| among.len() >= *needed).collect())
    }

    /// Whether the bookies that `counts` accepts are enough.
    pub fn are_met(&self, counts: impl Fn(&BookieRef) -> bool) -> bool {
        self.0.iter().all(|(among, needed)| among.iter().filter(|it| counts(it)).count() >= *needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use geminga_bookie_client::registry::settings::{Affinity, Rack};
    use geminga_common::ids::{BookieId, Incarnation};

    #[test]
    fn policies_and_bookie_groups_raise_the_number_of_needed_bookies() {
        let id = |n| BookieId::new(&format!("b{n}")).unwrap();
        let bookies = (0..5).map(|n| BookieRef { id: id(n), incarnation: Incarnation(1) }).collect();
        let fewest = |view: &View, [ensemble, write, ack]: [u32; 3]| {
            let policy = ("t/n".to_owned(), QuorumSpec::new(ensemble, write, ack).unwrap());
            let all = Requirements::new(view, &bookies, QuorumSpec::new(3, 3, 2).unwrap(), &[policy]);
            (0..=5).find(|n| all.are_met(|it| it.id < id(*n))).unwrap()
        };
        let mut view = View::default();
        assert_eq!([[1, 1, 1], [3, 3, 3], [5, 3, 2], [7, 7, 6]].map(|it| fewest(&view, it)), [2, 3, 4, 2]);
        let rack = Rack { group: "g".into(), ..Rack::default() };
        view.settings.racks.extend((2..5).map(|n| (id(n), rack.clone())));
        view.settings
            .affinities
            .insert("t/n".into(), Affinity { primary: vec!["g".into()], secondary: vec![] });
        assert_eq!(fewest(&view, [3, 3, 2]), 4);
    }
}
