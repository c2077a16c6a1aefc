//! Prometheus metrics of the node.
//!
//! Every metric is created through [`MetricSet`]. Request, stream and connection metrics are updated as events happen
//! and live as long as the process; `context::sample` reads all others on each scrape. To bound cardinality, labels
//! hold only shards, methods and fixed values, never vaults or namespaces.

mod driver;
mod listeners;
mod metric_set;
mod peers;
mod replicas;
mod requests;

pub use driver::read_driver;
pub use listeners::{ListenerMetrics, RejectionMetrics};
pub use metric_set::MetricSet;
pub use peers::read_peers;
pub use replicas::read_replicas;
pub use requests::{RequestMetrics, StreamSlotMetrics};

#[cfg(test)]
mod tests;
