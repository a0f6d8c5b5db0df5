//! The search: depth first, in dives from the start that choose their way at random.
//!
//! Every step uses something up, so that no path comes back to a state. A state is noted once *all* that follows it was explored, and a
//! dive may therefore be given up anywhere. A search that is stopped has looked into many corners, each until nothing more happens,
//! instead of into one or at beginnings only; one that is not stopped has seen everything.
//!
//! States are known by 64 bits. Among n of them two are taken for one with a chance of about n² / 2⁶⁵: one in forty at a billion.

use super::world::{State, Step, World};
use geminga_common::rng::Rng;
use std::fmt;

/// States that one dive finishes.
const DIVE: u64 = 5_000;
/// States between two lines of progress.
const PROGRESS: u64 = 4_000 * DIVE;

/// What a search came to.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// Different states of which all that follows was explored.
    pub(super) states: u64,
    /// Those of them in which the ledger is closed.
    pub(super) closed: u64,
    steps: u64,
    /// Steps of the longest path that was walked.
    depth: usize,
    /// Nothing is left to explore.
    pub(super) complete: bool,
    /// The invariant, and the steps that break it.
    pub(super) violation: Option<String>,
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { states, closed, steps, depth, complete, violation } = self;
        let end = if *complete { "to the end" } else { "not to the end" };
        write!(f, "{states} states ({closed} closed), {steps} steps, depth {depth}, {end}: ")?;
        f.write_str(violation.as_deref().unwrap_or("0 violations"))
    }
}

/// A set that takes nine bytes for each member it has room for, and never moves: memory is what ends a search. Zero is a free place.
struct Fingerprints(Vec<u64>);

impl Fingerprints {
    /// By the low half: the least of several fingerprints has no even high one.
    fn home(&self, print: u64) -> usize {
        ((u128::from(print.rotate_left(32)) * self.0.len() as u128) >> 64) as usize
    }

    /// Where this one is, or else belongs.
    fn place(&mut self, print: u64) -> &mut u64 {
        let mut at = self.home(print);
        while self.0[at] != 0 && self.0[at] != print {
            at = if at + 1 == self.0.len() { 0 } else { at + 1 };
        }
        &mut self.0[at]
    }

    /// Has the processor wait for the memory of all these at once, instead of one after the other.
    fn prefetch(&self, prints: impl Iterator<Item = u64>) {
        std::hint::black_box(prints.fold(0, |all, print| all ^ self.0[self.home(print)]));
    }
}

/// A step, the state that it leads to, and its fingerprint.
type Successor = (Step, State, u64);

struct Search<F> {
    world: World,
    rng: Rng,
    finished: Fingerprints,
    on_state: F,
    /// Of all states along the path.
    successors: Vec<Successor>,
    path: Vec<Step>,
    found: Found,
}

/// Explores to the end, to a violation, or as far as `most` states, each of which `on_state` is shown.
pub(super) fn explore(world: World, most: u64, seed: u64, on_state: impl FnMut(&State)) -> Found {
    let (start, finished) = (world.start, Fingerprints(vec![0; (most + most / 8 + 1) as usize]));
    let (successors, path, found) = Default::default();
    let mut search = Search { world, rng: Rng::seeded(seed), finished, on_state, successors, path, found };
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
    /// Whether this state was finished before the count of states came to `until`.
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
