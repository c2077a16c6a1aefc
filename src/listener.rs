//! Resource limits that apply before a handler runs: connections, memory, streams, and send and read timeouts.
//!
//! They cover both listeners and are independent of the semantics of any method.

pub mod bodies;
pub mod certificates;
pub mod connections;
pub mod read_timeout;
pub mod response_channel;
pub mod stream_permits;
pub mod window;
