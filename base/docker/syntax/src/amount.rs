//! Amounts of memory and CPUs.

pub use types::cpus::nano_cpus;
pub use types::size::bytes;
