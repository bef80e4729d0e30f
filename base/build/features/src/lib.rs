//! This crate has no code. Its `Cargo.toml` unifies the features of third-party crates.
