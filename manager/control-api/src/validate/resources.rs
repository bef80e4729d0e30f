//! Validates resource limits and reservations.

use types::resources::{BlockIo, BlockIoKind, CpuOptions, MEMORY_LIMIT_MIN, ResourceRequirements};

use super::{Checked, Invalid, check_range};

/// Minimum CPU limit: 0.001 CPUs.
const NANO_CPUS_MIN: u64 = 1_000_000;
const MIB: u64 = 1 << 20;
const MEMORY_RESERVATION_MIN: u64 = 4 * MIB;
const SWAP_UNLIMITED: i64 = -1;

/// Range of the swappiness, as in Docker.
const SWAPPINESS: std::ops::RangeInclusive<i128> = 0..=100;
/// Range of CPU shares, from the kernel.
const CPU_SHARES: std::ops::RangeInclusive<i128> = 2..=262_144;
/// Range of the weight for block I/O.
const IO_WEIGHTS: std::ops::RangeInclusive<i128> = 10..=1000;

const NANO_CPUS_PER_CPU: u64 = 1_000_000_000;

/// Validates CPUs, memory, swap, generic resources and block I/O. For CPUs, memory, CPU shares and
/// the overall I/O weight, zero means that the value is unset.
pub fn resources(requirements: &ResourceRequirements) -> Checked {
    let ResourceRequirements { limits, reservations, .. } = requirements;
    check_cpus("Resources.Limits.NanoCPUs", limits.nano_cpus)?;
    check_memory("Resources.Limits.MemoryBytes", limits.memory_bytes, MEMORY_LIMIT_MIN)?;
    check_cpus("Resources.Reservations.NanoCPUs", reservations.nano_cpus)?;
    check_memory(
        "Resources.Reservations.MemoryBytes",
        reservations.memory_bytes,
        MEMORY_RESERVATION_MIN,
    )?;
    for (kind, amount) in &reservations.generic.0 {
        let is_allowed = |symbol: char| symbol.is_ascii_graphic() && !"=,".contains(symbol);
        if kind.is_empty() || !kind.chars().all(is_allowed) || *amount == 0 {
            let problem =
                format!("{kind}={amount} is not valid: use a kind and a number such as gpu=2");
            return Err(Invalid::new("Resources.Reservations.GenericResources", problem));
        }
    }
    check_swap(requirements)?;
    check_cpu_options(&requirements.cpu)?;
    check_block_io(&requirements.block_io)
}

fn check_swap(resources: &ResourceRequirements) -> Checked {
    if let Some(bytes) = resources.swap_bytes {
        if bytes < SWAP_UNLIMITED {
            let problem = format!("{bytes} is negative: use {SWAP_UNLIMITED} for unlimited");
            return Err(Invalid::new("Resources.SwapBytes", problem));
        }
        if resources.limits.memory_bytes == 0 {
            let problem = "a swap limit requires a memory limit";
            return Err(Invalid::new("Resources.SwapBytes", problem));
        }
    }
    let Some(swappiness) = resources.memory_swappiness else { return Ok(()) };
    check_range("Resources.MemorySwappiness", swappiness, SWAPPINESS)
}

fn check_cpu_options(cpu: &CpuOptions) -> Checked {
    if cpu.shares != 0 {
        check_range("Resources.CPU.Shares", cpu.shares, CPU_SHARES)?;
    }
    for (field, list) in [("CpusetCpus", &cpu.cpuset_cpus), ("CpusetMems", &cpu.cpuset_mems)] {
        if !list.is_empty() && !list.split(',').all(is_number_or_range) {
            let problem = format!("{list:?} is not a valid list: use a list such as 0-2,4");
            return Err(Invalid::new(format!("Resources.CPU.{field}"), problem));
        }
    }
    Ok(())
}

fn is_number_or_range(text: &str) -> bool {
    let (start, end) = text.split_once('-').unwrap_or((text, text));
    matches!((start.parse::<u16>(), end.parse::<u16>()), (Ok(first), Ok(last)) if first <= last)
}

fn check_block_io(block_io: &BlockIo) -> Checked {
    if block_io.weight != 0 {
        check_range("Resources.BlockIO.Weight", block_io.weight, IO_WEIGHTS)?;
    }
    for (index, limit) in block_io.limits.iter().enumerate() {
        let field = format!("Resources.BlockIO.Limits[{index}]");
        if !limit.path.starts_with('/') {
            let problem = format!("{:?} must be the absolute path of a device", limit.path);
            return Err(Invalid::new(format!("{field}.Path"), problem));
        }
        if limit.kind == BlockIoKind::Weight {
            check_range(&format!("{field}.Rate"), limit.rate, IO_WEIGHTS)?;
        }
        if limit.rate == 0 {
            return Err(Invalid::new(format!("{field}.Rate"), "must be more than 0"));
        }
    }
    Ok(())
}

fn check_cpus(field: &str, nano_cpus: u64) -> Checked {
    if nano_cpus == 0 || nano_cpus >= NANO_CPUS_MIN {
        return Ok(());
    }
    let padded = format!("{}.{:09}", nano_cpus / NANO_CPUS_PER_CPU, nano_cpus % NANO_CPUS_PER_CPU);
    let value = padded.trim_end_matches('0');
    Err(Invalid::new(field, format!("invalid cpu value {value}: must be at least 0.001")))
}

fn check_memory(field: &str, bytes: u64, bytes_min: u64) -> Checked {
    if bytes == 0 || bytes >= bytes_min {
        return Ok(());
    }
    let mib_min = bytes_min / MIB;
    let problem =
        format!("invalid memory value {bytes}: must be at least {mib_min}MiB ({bytes_min} bytes)");
    Err(Invalid::new(field, problem))
}
