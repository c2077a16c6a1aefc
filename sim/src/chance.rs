//! Seeded randomness: one stream per purpose, so that draws for one purpose do not shift the others.
//!
//! This is the only source of randomness in the crate.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// What a random stream is used for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// The mix of faults and sizes.
    Mix = 1,
    /// Actions: faults and requests.
    Actions = 2,
    /// Messages on the network.
    Network = 3,
    /// Disks, and the log and apply stages.
    Disks = 4,
    /// Client retries.
    Clients = 5,
    /// Forged messages.
    Hostile = 6,
    /// Vault moves.
    VaultMoves = 7,
    /// The settings of quiescence.
    Quiescence = 8,
    /// The mix of operator scenarios.
    Operations = 9,
    /// Metadata caches and requests of the control plane.
    Control = 10,
}

/// One random stream.
pub(crate) struct Chance(ChaCha8Rng);

impl Chance {
    pub(crate) fn new(seed: u64, purpose: Purpose) -> Chance {
        let mut generator = ChaCha8Rng::seed_from_u64(seed);
        generator.set_stream(purpose as u64);
        Chance(generator)
    }

    /// A number below `end`; 0 if `end` is 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        // The high half of the product: nearly uniform for small ends, and without a loop.
        ((u128::from(self.0.next_u64()) * u128::from(end)) >> 64) as u64
    }

    /// A number in `low..=high`.
    pub(crate) fn within(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high - low + 1)
    }

    /// An index into a list of length `len`.
    pub(crate) fn place(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// True with a probability of `per_million` in a million.
    pub(crate) fn hits(&mut self, per_million: u64) -> bool {
        per_million > 0 && self.below(1_000_000) < per_million
    }

    /// A random item of a list.
    pub(crate) fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.place(of.len())]
    }
}
