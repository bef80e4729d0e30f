//! Flags for resources that have the same meaning for services and for local containers.

use clap::Args;
use types::resources::{BlockIo, BlockIoKind, BlockIoLimit, ResourceRequirements};

use crate::flags::edit::set;
use crate::flags::parse::count;
use crate::flags::parse::device::{byte_rate, device_weight, operation_rate};

/// CPU and I/O weights, and CPU sets: the flags that also apply to existing containers.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Resources")]
pub struct WeightFlags {
    /// Relative weight when CPUs are busy (0 = 1024)
    #[arg(long, value_name = "NUMBER", value_parser = count)]
    pub cpu_shares: Option<u64>,
    /// CPUs in which to allow execution, such as 0-2,4
    #[arg(long, value_name = "LIST")]
    pub cpuset_cpus: Option<String>,
    /// Memory nodes in which to allow execution
    #[arg(long, value_name = "LIST")]
    pub cpuset_mems: Option<String>,
    /// Relative weight of block I/O, from 10 to 1000 (0 = none)
    #[arg(long, value_name = "NUMBER")]
    pub blkio_weight: Option<u16>,
}

impl WeightFlags {
    pub fn apply(self, resources: &mut ResourceRequirements) {
        set(&mut resources.cpu.shares, self.cpu_shares);
        set(&mut resources.cpu.cpuset_cpus, self.cpuset_cpus);
        set(&mut resources.cpu.cpuset_mems, self.cpuset_mems);
        set(&mut resources.block_io.weight, self.blkio_weight);
    }
}

/// Swappiness, and limits as pairs of a device's path and a value. They need a new container.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Resources")]
pub struct RateFlags {
    /// Tendency to swap, from 0 to 100 (-1 = the node's)
    #[arg(long, value_name = "PERCENT", allow_hyphen_values = true)]
    #[arg(value_parser = clap::value_parser!(i8).range(-1..=100))]
    memory_swappiness: Option<i8>,
    /// Relative weight of block I/O on a device, from 10 to 1000 (0 = that of --blkio-weight)
    #[arg(long, value_name = "PATH:NUMBER", value_parser = device_weight)]
    blkio_weight_device: Vec<(String, u64)>,
    /// Limit bytes read per second from a device (0 = unlimited)
    #[arg(long, value_name = "PATH:BYTES", value_parser = byte_rate)]
    device_read_bps: Vec<(String, u64)>,
    /// Limit bytes written per second to a device (0 = unlimited)
    #[arg(long, value_name = "PATH:BYTES", value_parser = byte_rate)]
    device_write_bps: Vec<(String, u64)>,
    /// Limit read operations per second of a device (0 = unlimited)
    #[arg(long, value_name = "PATH:NUMBER", value_parser = operation_rate)]
    device_read_iops: Vec<(String, u64)>,
    /// Limit write operations per second of a device (0 = unlimited)
    #[arg(long, value_name = "PATH:NUMBER", value_parser = operation_rate)]
    device_write_iops: Vec<(String, u64)>,
}

impl RateFlags {
    pub fn apply(self, resources: &mut ResourceRequirements) {
        // The outer `None` means that the flag is absent. -1 does not fit into a `u8`, and so
        // becomes the inner `None`, which selects the node's setting.
        let swappiness = self.memory_swappiness.map(|percent| u8::try_from(percent).ok());
        set(&mut resources.memory_swappiness, swappiness);
        for (kind, limits) in [
            (BlockIoKind::ReadBytes, self.device_read_bps),
            (BlockIoKind::WriteBytes, self.device_write_bps),
            (BlockIoKind::ReadOperations, self.device_read_iops),
            (BlockIoKind::WriteOperations, self.device_write_iops),
            (BlockIoKind::Weight, self.blkio_weight_device),
        ] {
            for (path, rate) in limits {
                set_limit(&mut resources.block_io, BlockIoLimit { path, kind, rate });
            }
        }
    }
}

/// Replaces the limit of the same kind for the same device. A rate or weight of 0 only removes it.
fn set_limit(block_io: &mut BlockIo, limit: BlockIoLimit) {
    let is_other =
        |existing: &BlockIoLimit| existing.path != limit.path || existing.kind != limit.kind;
    block_io.limits.retain(is_other);
    if limit.rate > 0 {
        block_io.limits.push(limit);
    }
}
