//! Resource limits that apply before a handler runs: connections, memory, streams, and send and read timeouts.
//!
//! They cover both listeners and are independent of the semantics of any method.

pub mod answer_channel;
pub mod bodies;
pub mod certificates;
pub mod connections;
pub mod places;
pub mod unread;
pub mod window;
