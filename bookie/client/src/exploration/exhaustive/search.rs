//! A depth-first search that restarts regularly from the initial state. Each run, called a *dive*, takes
//! transitions in a random order.
//!
//! Every transition consumes a bounded resource, so the state graph has no cycles. A state is marked as
//! finished only after all its successors are, so a dive can stop at any point. A search that is cut off has
//! therefore sampled many complete paths, and one that runs to its end has visited every state.
//!
//! States are identified by 64-bit fingerprints. Among n states, the probability of a collision is about n² /
//! 2⁶⁵, or one in forty at a billion.

use super::world::{State, Step, World};
use geminga_common::rng::Rng;
use std::fmt;

/// Number of states that the search explores completely before it restarts from the initial state.
const DIVE: u64 = 5_000;
/// Number of states between progress reports.
const PROGRESS: u64 = 4_000 * DIVE;

/// The result of a search.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Number of distinct states whose successors were all explored.
    pub(super) states: u64,
    /// Number of completely explored states in which the ledger is closed.
    pub(super) closed: u64,
    steps: u64,
    /// Number of steps in the longest path that the search took from the initial state.
    depth: usize,
    /// Whether the search has visited every reachable state.
    pub(super) complete: bool,
    /// The violated invariant and the steps that lead to the violation.
    pub(super) violation: Option<String>,
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, closed, steps, depth, complete, violation } = self;
        let end = if *complete { "complete" } else { "incomplete" };
        write!(f, "{states} states ({closed} closed), {steps} steps, depth {depth}, {end}: ")?;
        f.write_str(violation.as_deref().unwrap_or("0 violations"))
    }
}

/// The 64-bit hashes of the explored states, in a fixed-size open-addressing set. It uses nine bytes per
/// state, because memory limits the search. Zero marks an empty bucket.
struct Fingerprints(Vec<u64>);

impl Fingerprints {
    /// Returns the first bucket to probe. It uses the low 32 bits, because a fingerprint is the minimum over
    /// several permutations and its high bits are not uniform.
    fn home(&self, print: u64) -> usize {
        ((u128::from(print.rotate_left(32)) * self.0.len() as u128) >> 64) as usize
    }

    /// Returns the bucket that holds this fingerprint, or the empty one where it belongs.
    fn place(&mut self, print: u64) -> &mut u64 {
        let mut at = self.home(print);
        while self.0[at] != 0 && self.0[at] != print {
            at = if at + 1 == self.0.len() { 0 } else { at + 1 };
        }
        &mut self.0[at]
    }

    /// Loads the buckets of all these fingerprints together, so that the cache misses overlap.
    fn prefetch(&self, prints: impl Iterator<Item = u64>) {
        std::hint::black_box(prints.fold(0, |all, print| all ^ self.0[self.home(print)]));
    }
}

/// A step, the state that it leads to, and that state's hash.
type Successor = (Step, State, u64);

struct Search<F> {
    world: World,
    rng: Rng,
    finished: Fingerprints,
    on_state: F,
    /// The successors of all states on the current path.
    successors: Vec<Successor>,
    path: Vec<Step>,
    found: Found,
}

/// Searches until all states are visited, an invariant is violated, or `most` states are completely explored
/// (with all their successors). Calls `on_state` for each completely explored state.
pub(super) fn explore(world: World, most: u64, seed: u64, on_state: impl FnMut(&State)) -> Found {
    let start = world.start;
    let finished = Fingerprints(vec![0; (most + most / 8 + 1) as usize]);
    let found = Default::default();
    let mut search = Search {
        world,
        rng: Rng::seeded(seed),
        finished,
        on_state,
        successors: Default::default(),
        path: Default::default(),
        found,
    };
    loop {
        search.successors.clear();
        search.path.clear();
        search.found.complete =
            search.dive(&start, start.fingerprint(), most.min(search.found.states + DIVE));
        if search.found.complete || search.found.violation.is_some() || search.found.states == most {
            return search.found;
        }
        if search.found.states.is_multiple_of(PROGRESS) {
            println!("so far {}", search.found);
        }
    }
}

impl<F: FnMut(&State)> Search<F> {
    /// Explores all states reachable from `state`, whose hash is `print`. Returns false if it stopped early,
    /// at an invariant violation or because the number of explored states reached `until`.
    fn dive(&mut self, state: &State, print: u64, until: u64) -> bool {
        let above = self.successors.len();
        self.take_all_steps(state);
        if self.found.violation.is_some() {
            return false;
        }
        let ours = above..self.successors.len();
        self.finished.prefetch(self.successors[ours.clone()].iter().map(|(.., print)| *print));
        let first = above + self.rng.below(ours.len().max(1) as u64) as usize;
        for at in (first..ours.end).chain(above..first) {
            if *self.finished.place(self.successors[at].2) != 0 {
                continue;
            }
            let (step, next, print) = self.successors[at];
            self.path.push(step);
            if !self.dive(&next, print, until) || self.found.states == until {
                return false;
            }
            self.path.pop();
        }
        self.successors.truncate(above);
        *self.finished.place(print) = print;
        self.found.states += 1;
        self.found.steps += ours.len() as u64;
        self.found.closed += u64::from(state.is_closed());
        (self.on_state)(state);
        true
    }

    fn take_all_steps(&mut self, state: &State) {
        state.steps(|step| {
            self.found.depth = self.found.depth.max(self.path.len() + 1);
            match self.world.after(state, step) {
                Ok(next) => self.successors.push((step, next, next.fingerprint())),
                Err(broken) => {
                    let steps = self.path.iter().chain([&step]);
                    self.found.violation =
                        Some(steps.fold(broken, |story, step| format!("{story}\n{step:?}")));
                }
            }
        });
    }
}
