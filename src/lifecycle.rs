//! Process lifecycle: signals, supervised tasks, logging and readiness.
//!
//! These are building blocks for an orderly startup and shutdown. They do not depend on the services that use them.

pub mod log_format;
pub mod log_memory;
pub mod log_output;
pub mod readiness;
pub mod scan_schedule;
pub mod stop;
pub mod tasks;
