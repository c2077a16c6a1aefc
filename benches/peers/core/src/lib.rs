//! The parts of the benchmark against etcd that do no I/O: loads, request generation, statistics and the report.
//!
//! They are a crate of their own so that their unit tests do not compile the gRPC clients.

pub mod chart;
pub mod load;
pub mod measurement;
pub mod table;
pub mod workload;
mod zipfian;
