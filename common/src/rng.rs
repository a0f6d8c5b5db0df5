//! The source of randomness. It is passed explicitly so that simulations can seed it; production seeds it
//! from the system.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng};

/// A random source. Not for secrets.
#[derive(Debug)]
pub struct Rng(StdRng);

impl Rng {
    /// Creates a generator whose output depends only on the seed.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self(StdRng::seed_from_u64(seed))
    }

    /// A generator seeded by the operating system.
    #[must_use]
    #[allow(clippy::disallowed_methods)] // only this file may use system randomness
    pub fn from_system() -> Self {
        Self(StdRng::from_rng(&mut rand::rng()))
    }

    /// 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a random number in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // The modulo bias is below 2^-32 for the bounds in use, and a plain remainder is deterministic.
        if bound == 0 { 0 } else { self.next_u64() % bound }
    }
}
