//! The statistics of a run. Those of clients and of rounds are pooled by adding counts and histograms.

use std::ops::Range;
use std::time::Duration;

use hdrhistogram::Histogram;

/// Throughput, latency and CPU time of a run.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// Length of the measured interval.
    pub elapsed: Duration,
    /// User and system time of all servers in the measured interval.
    pub server_cpu: Duration,
    /// User and system time of the load generator in the measured interval.
    pub generator_cpu: Duration,
    /// Operations that succeeded in the measured interval.
    pub operations: u64,
    /// Requests that failed at any time, including the warm-up.
    pub errors: u64,
    /// The error message of one failed request.
    pub sample_error: Option<String>,
    latencies_us: Histogram<u64>,
}

impl Default for Measurement {
    fn default() -> Measurement {
        Measurement {
            elapsed: Duration::ZERO,
            server_cpu: Duration::ZERO,
            generator_cpu: Duration::ZERO,
            operations: 0,
            errors: 0,
            sample_error: None,
            latencies_us: Histogram::new(3).expect("three digits are supported"),
        }
    }
}

impl Measurement {
    /// Records a request with its number of operations or its error. Both ranges are times since the start of the run.
    ///
    /// A request that completes after `interval` adds its latency but no operations, so a final stall shows in both.
    pub fn record(
        &mut self,
        interval: &Range<Duration>,
        request: Range<Duration>,
        outcome: Result<u64, String>,
    ) {
        match outcome {
            Err(message) => {
                self.errors += 1;
                self.sample_error.get_or_insert(message);
            }
            Ok(_) if request.end < interval.start => {}
            Ok(operations) => {
                let latency_us = (request.end - request.start).as_micros() as u64;
                self.latencies_us.record(latency_us).expect("the histogram resizes itself");
                if request.end < interval.end {
                    self.operations += operations;
                }
            }
        }
    }

    /// Pools another measurement with this one.
    pub fn merge(&mut self, other: Measurement) {
        self.elapsed += other.elapsed;
        self.server_cpu += other.server_cpu;
        self.generator_cpu += other.generator_cpu;
        self.operations += other.operations;
        self.errors += other.errors;
        self.sample_error = self.sample_error.take().or(other.sample_error);
        self.latencies_us.add(other.latencies_us).expect("the histogram resizes itself");
    }

    /// Successful operations per second.
    pub fn rate(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    /// The latency of successful requests at a quantile between 0 and 1.
    pub fn latency_ms(&self, quantile: f64) -> f64 {
        self.latencies_us.value_at_quantile(quantile) as f64 / 1e3
    }

    /// The servers' CPU time per successful operation.
    pub fn server_cpu_us(&self) -> f64 {
        self.server_cpu.as_secs_f64() * 1e6 / self.operations as f64
    }

    /// The generator's CPU time per successful operation.
    pub fn generator_cpu_us(&self) -> f64 {
        self.generator_cpu.as_secs_f64() * 1e6 / self.operations as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(range: Range<u64>) -> Range<Duration> {
        Duration::from_millis(range.start)..Duration::from_millis(range.end)
    }

    #[test]
    fn only_successes_within_the_interval_are_operations() {
        let (mut measurement, interval) = (Measurement::default(), ms(1_000..2_000));
        measurement.record(&interval, ms(0..900), Ok(1));
        measurement.record(&interval, ms(0..10), Err("during the warm-up".into()));
        measurement.record(&interval, ms(999..1_001), Ok(100));
        measurement.record(&interval, ms(1_001..1_900), Err("within the interval".into()));
        measurement.record(&interval, ms(1_990..2_050), Ok(1));
        assert_eq!((measurement.operations, measurement.errors), (100, 2));
        assert_eq!(
            [0.5, 1.0].map(|quantile| measurement.latency_ms(quantile).round()),
            [2.0, 60.0]
        );
    }

    #[test]
    fn merge_weights_rounds_by_their_operations() {
        let round = |operations, errors| {
            let second = Duration::from_secs(1);
            let empty = Measurement::default();
            Measurement { elapsed: second, server_cpu: second, operations, errors, ..empty }
        };
        let mut pooled = round(1_000, 0);
        pooled.merge(round(3_000, 2));
        assert_eq!((pooled.rate(), pooled.server_cpu_us(), pooled.errors), (2_000.0, 500.0, 2));
    }
}
