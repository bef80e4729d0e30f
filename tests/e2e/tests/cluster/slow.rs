//! Tests that pack a release, build the last one, or download programs.

mod external_ca;
mod fleet;
mod upgrade;
mod vpn;
