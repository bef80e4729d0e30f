//! Flags for resources that `service create` and `service update` share.

use clap::Args;
use ctl_client::flags::container::limits::{RateFlags, WeightFlags};
use ctl_client::flags::edit::set;
use ctl_client::flags::parse::amount::{bytes, nano_cpus};
use ctl_client::flags::parse::count;
use types::TaskSpec;

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Resources")]
pub(super) struct ResourceFlags {
    /// Limit CPUs
    #[arg(long, value_name = "DECIMAL", value_parser = nano_cpus, allow_hyphen_values = true)]
    limit_cpu: Option<u64>,
    /// Limit memory
    #[arg(long, value_name = "BYTES", value_parser = bytes, allow_hyphen_values = true)]
    limit_memory: Option<u64>,
    /// Limit the number of processes (0 = unlimited)
    #[arg(long, value_name = "NUMBER", value_parser = count, allow_hyphen_values = true)]
    limit_pids: Option<u64>,
    /// Reserve CPUs
    #[arg(long, value_name = "DECIMAL", value_parser = nano_cpus, allow_hyphen_values = true)]
    reserve_cpu: Option<u64>,
    /// Reserve memory
    #[arg(long, value_name = "BYTES", value_parser = bytes, allow_hyphen_values = true)]
    reserve_memory: Option<u64>,
    /// Swap in addition to the memory limit (-1 = unlimited) [default: the memory limit]
    #[arg(long, value_name = "BYTES", value_parser = swap, allow_hyphen_values = true)]
    memory_swap: Option<i64>,
    #[command(flatten)]
    rates: RateFlags,
    #[command(flatten)]
    weights: WeightFlags,
}

/// Parses a size in bytes, or -1 for unlimited swap.
fn swap(text: &str) -> Result<i64, String> {
    if text == "-1" {
        return Ok(-1);
    }
    i64::try_from(bytes(text)?).map_err(|_| "it is too large".to_owned())
}

impl ResourceFlags {
    pub(super) fn apply(self, task: &mut TaskSpec) {
        let resources = &mut task.resources;
        set(&mut resources.limits.nano_cpus, self.limit_cpu);
        set(&mut resources.limits.memory_bytes, self.limit_memory);
        set(&mut resources.limits.pids, self.limit_pids);
        set(&mut resources.reservations.nano_cpus, self.reserve_cpu);
        set(&mut resources.reservations.memory_bytes, self.reserve_memory);
        set(&mut resources.swap_bytes, self.memory_swap.map(Some));
        self.rates.apply(resources);
        self.weights.apply(resources);
    }
}
