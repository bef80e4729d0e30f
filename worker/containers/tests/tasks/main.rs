//! Tests of tasks in real containers through the executor interface. They need root and
//! `busybox-static`, and are skipped otherwise.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod content;
mod ending;
mod health;
mod inside;
mod machine;
mod network;
mod output;
mod running;
mod survival;
mod volumes;
