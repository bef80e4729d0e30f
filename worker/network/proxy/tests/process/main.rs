//! Drives the real process through its client. Each test has a network namespace.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

/// A node whose proxy routes `a.test` and, with TLS, `s.test` to task 1; or skips the test.
macro_rules! node {
    () => {{
        if !test_machine::has_namespaces() {
            return;
        }
        crate::node::Node::new().await
    }};
}

mod applications;
mod backend;
mod bad_input;
mod balancers;
mod client;
mod node;
mod options;
mod requests;
mod streams;
mod survival;
