//! Tests that build the last release, or download programs.

mod external_ca;
mod upgrade;
