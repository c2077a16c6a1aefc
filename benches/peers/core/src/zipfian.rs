//! The Zipfian distribution, sampled exactly by binary search in its cumulative distribution function.

/// The skew that YCSB uses (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", 2010).
const EXPONENT: f64 = 0.99;

/// A distribution over the ranks `0..items`, in which the weight of rank `r` is `1 / (r + 1)^0.99`.
pub(crate) struct Zipfian {
    cumulative_weights: Vec<f64>,
}

impl Zipfian {
    pub(crate) fn new(items: usize) -> Zipfian {
        assert!(items > 0, "a distribution needs an item");
        let cumulative_weights = (1..=items).scan(0.0, |sum, rank| {
            *sum += (rank as f64).powf(-EXPONENT);
            Some(*sum)
        });
        Zipfian { cumulative_weights: cumulative_weights.collect() }
    }

    /// The rank at a quantile between 0 and 1. A uniformly random quantile gives a sample.
    pub(crate) fn rank(&self, quantile: f64) -> usize {
        let weights = &self.cumulative_weights;
        let target = quantile * weights[weights.len() - 1];
        weights.partition_point(|&weight| weight < target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rank_frequencies_follow_the_power_law() {
        let zipfian = Zipfian::new(1_000);
        let mut counts = [0.0_f64; 1_000];
        for step in 0..100_000 {
            counts[zipfian.rank(f64::from(step) / 1e5)] += 1.0;
        }
        // The generalized harmonic number H(1000, 0.99) is 7.729.
        for (rank, expected) in [(0, 12_938.0), (1, 6_514.0), (9, 1_324.0), (999, 14.0)] {
            assert!((counts[rank] - expected).abs() <= 2.0, "rank {rank}: {}", counts[rank]);
        }
    }

    #[test]
    fn extreme_quantiles_stay_in_range() {
        assert_eq!([0.0, 1.0].map(|quantile| Zipfian::new(7).rank(quantile)), [0, 6]);
        assert_eq!([0.0, 1.0].map(|quantile| Zipfian::new(1).rank(quantile)), [0, 0]);
    }
}
