//! A process from start to stop: signals, supervised tasks, its log, and whether it is ready.
//!
//! Owns what every part of a node needs to start and to end in order. Must never know these parts.

pub mod log_format;
pub mod log_memory;
pub mod log_output;
pub mod readiness;
pub mod scan_schedule;
pub mod stop;
pub mod tasks;
