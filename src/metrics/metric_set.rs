//! Wrapper around a `prometheus` registry that creates and registers a metric in one call.
//!
//! All metrics are created through it. Registering two metrics with the same name panics.

use std::collections::HashMap;

use prometheus::core::{Collector, Desc};
use prometheus::proto::{Bucket, Histogram, Metric, MetricFamily, MetricType};
use prometheus::{
    Counter, Gauge, GaugeVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

/// The metrics of one registry. `counter`, `gauge` and their labeled variants return a long-lived metric to update. The
/// `read_` functions export a value that is counted elsewhere, for a single scrape.
#[derive(Clone, Debug, Default)]
pub struct MetricSet(Registry);

impl MetricSet {
    /// Registers a counter.
    pub fn counter(&self, name: &str, help: &str) -> IntCounter {
        self.register(IntCounter::new(name, help))
    }

    /// Registers a gauge.
    pub fn gauge(&self, name: &str, help: &str) -> IntGauge {
        self.register(IntGauge::new(name, help))
    }

    /// Registers a counter with labels.
    pub fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        self.register(IntCounterVec::new(Opts::new(name, help), labels))
    }

    /// Registers a gauge with labels.
    pub fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        self.register(IntGaugeVec::new(Opts::new(name, help), labels))
    }

    /// Exports a counter with the given value.
    pub fn read_counter(&self, name: &str, help: &str, value: u64) {
        self.counter(name, help).inc_by(value);
    }

    /// Exports a counter in seconds, from a value in nanoseconds.
    pub fn read_seconds(&self, name: &str, help: &str, value_ns: u64) {
        self.register(Counter::new(name, help)).inc_by(value_ns as f64 / 1e9);
    }

    /// Exports a gauge with the given value.
    pub fn read_gauge(&self, name: &str, help: &str, value: f64) {
        self.register(Gauge::new(name, help)).set(value);
    }

    /// Exports a counter with one series per label value.
    pub fn read_counters(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'static str, u64)>,
    ) {
        let counters = self.counters(name, help, &[label]);
        for (of, value) in values {
            counters.with_label_values(&[of]).inc_by(value);
        }
    }

    /// Exports a gauge with one series per label value.
    pub fn read_gauges<L: ToString>(
        &self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (L, f64)>,
    ) {
        let gauges = self.register(GaugeVec::new(Opts::new(name, help), &[label]));
        for (of, value) in values {
            gauges.with_label_values(&[of.to_string()]).set(value);
        }
    }

    /// Exports a histogram with power-of-two buckets: `counts[i]` is the number of observations from `2^i` to
    /// `2^(i+1)-1`, and the last bucket includes all larger ones. The sum is a lower bound.
    pub fn read_histogram(&self, name: &str, help: &str, counts: &[u64]) {
        let desc = Desc::new(name.to_owned(), help.to_owned(), Vec::new(), HashMap::new());
        self.register(desc.map(|desc| ReadHistogram { desc, counts: counts.to_vec() }));
    }

    /// Registers a metric and returns it. Panics if it is invalid or its name is taken.
    pub fn register<M: Collector + Clone + 'static>(&self, metric: prometheus::Result<M>) -> M {
        let metric = metric.expect("the name and the labels are legal");
        self.0.register(Box::new(metric.clone())).expect("no other metric has this name");
        metric
    }

    /// Collects all metric families that have a value.
    pub(super) fn gather(&self) -> Vec<MetricFamily> {
        self.0.gather()
    }
}

/// Collector for a histogram that is counted elsewhere.
#[derive(Clone)]
struct ReadHistogram {
    desc: Desc,
    counts: Vec<u64>,
}

impl Collector for ReadHistogram {
    fn desc(&self) -> Vec<&Desc> {
        vec![&self.desc]
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let (mut cumulative, mut sum, mut buckets) = (0, 0, Vec::new());
        for (index, &count) in self.counts.iter().enumerate() {
            cumulative += count;
            sum += count << index;
            let mut bucket = Bucket::default();
            bucket.set_cumulative_count(cumulative);
            bucket.set_upper_bound(((1u64 << (index + 1)) - 1) as f64);
            buckets.push(bucket);
        }
        // The last bucket has no upper bound; the text format derives it from the count.
        buckets.pop();
        let mut histogram = Histogram::default();
        histogram.set_sample_count(cumulative);
        histogram.set_sample_sum(sum as f64);
        histogram.set_bucket(buckets);
        let mut metric = Metric::from_label(Vec::new());
        metric.set_histogram(histogram);
        let mut family = MetricFamily::default();
        family.set_name(self.desc.fq_name.clone());
        family.set_help(self.desc.help.clone());
        family.set_field_type(MetricType::HISTOGRAM);
        family.set_metric(vec![metric]);
        vec![family]
    }
}
