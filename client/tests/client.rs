//! Integration tests of the client against mock servers. They form one binary so that the shared code is compiled once.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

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
