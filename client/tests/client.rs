//! The client library against servers that a test plays. One program, since each would compile the same code anew.

#![expect(clippy::unwrap_used, reason = "a failed test stops and says why")]

mod auditing;
mod browser;
mod bulk;
mod calls;
mod lying_about_history;
mod lying_server;
mod namespace_names;
mod pipeline;
mod python;
mod support;
mod verifying;
mod watching;
