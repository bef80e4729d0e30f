//! Tests that build the last release.

mod upgrade;
