//! Validates resource limits and reservations.

use types::resources::{BlockIo, BlockIoKind, CpuOptions, MEMORY_LIMIT_MIN, ResourceRequirements};

use super::{Checked, Invalid};

/// Minimum CPU limit: 0.001 CPUs.
const NANO_CPUS_MIN: u64 = 1_000_000;
/// Minimum memory reservation in bytes.
const MEMORY_RESERVATION_MIN: u64 = 4 << 20;

/// Maximum swappiness, as in Docker.
const SWAPPINESS_MAX: u8 = 100;
/// Range of CPU shares, from the kernel.
const CPU_SHARES: std::ops::RangeInclusive<u64> = 2..=262_144;
/// Range of the weight for block I/O.
const IO_WEIGHTS: std::ops::RangeInclusive<u16> = 10..=1000;

const NANO_CPUS_PER_CPU: u64 = 1_000_000_000;

/// Validates CPUs, memory, swap, generic resources and block I/O. Zero means that a value is unset.
pub fn resources(resources: &ResourceRequirements) -> Checked {
    let limits = &resources.limits;
    let reservations = &resources.reservations;
    check_cpus("Resources.Limits.NanoCPUs", limits.nano_cpus)?;
    check_memory("Resources.Limits.MemoryBytes", limits.memory_bytes, MEMORY_LIMIT_MIN)?;
    check_cpus("Resources.Reservations.NanoCPUs", reservations.nano_cpus)?;
    check_memory(
        "Resources.Reservations.MemoryBytes",
        reservations.memory_bytes,
        MEMORY_RESERVATION_MIN,
    )?;
    for (kind, amount) in &reservations.generic.0 {
        let is_word = !kind.is_empty() && kind.chars().all(|c| c.is_ascii_graphic());
        if !is_word || kind.contains(['=', ',']) || *amount == 0 {
            return Err(Invalid::new(
                "Resources.Reservations.GenericResources",
                format!("{kind}={amount} is not valid: use a kind and a number such as gpu=2"),
            ));
        }
    }
    check_swap(resources)?;
    check_cpu_options(&resources.cpu)?;
    check_block_io(&resources.block_io)
}

fn check_swap(resources: &ResourceRequirements) -> Checked {
    if let Some(bytes) = resources.swap_bytes {
        if bytes < -1 {
            let problem = format!("{bytes} is negative: use -1 for unlimited");
            return Err(Invalid::new("Resources.SwapBytes", problem));
        }
        if resources.limits.memory_bytes == 0 {
            let problem = "a swap limit requires a memory limit";
            return Err(Invalid::new("Resources.SwapBytes", problem));
        }
    }
    match resources.memory_swappiness {
        Some(swappiness) if swappiness > SWAPPINESS_MAX => Err(Invalid::new(
            "Resources.MemorySwappiness",
            format!("{swappiness} is not between 0 and {SWAPPINESS_MAX}"),
        )),
        Some(_) | None => Ok(()),
    }
}

fn check_cpu_options(cpu: &CpuOptions) -> Checked {
    if cpu.shares != 0 && !CPU_SHARES.contains(&cpu.shares) {
        let (least, most) = CPU_SHARES.into_inner();
        let problem = format!("{} is not between {least} and {most}", cpu.shares);
        return Err(Invalid::new("Resources.CPU.Shares", problem));
    }
    for (field, list) in [("CpusetCpus", &cpu.cpuset_cpus), ("CpusetMems", &cpu.cpuset_mems)] {
        let is_range = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let number = |text: &str| text.parse::<u16>().ok();
            number(first).is_some_and(|first| number(last).is_some_and(|last| first <= last))
        };
        if !list.is_empty() && !list.split(',').all(is_range) {
            let problem = format!("{list:?} is not a valid list: use a list such as 0-2,4");
            return Err(Invalid::new(format!("Resources.CPU.{field}"), problem));
        }
    }
    Ok(())
}

fn check_block_io(block_io: &BlockIo) -> Checked {
    if block_io.weight != 0 && !IO_WEIGHTS.contains(&block_io.weight) {
        let problem = format!("{} is not between 10 and 1000", block_io.weight);
        return Err(Invalid::new("Resources.BlockIO.Weight", problem));
    }
    for (index, limit) in block_io.limits.iter().enumerate() {
        let field = format!("Resources.BlockIO.Limits[{index}]");
        if !limit.path.starts_with('/') {
            let problem = format!("{:?} must be the absolute path of a device", limit.path);
            return Err(Invalid::new(format!("{field}.Path"), problem));
        }
        let is_weight = limit.kind == BlockIoKind::Weight;
        if is_weight && !u16::try_from(limit.rate).is_ok_and(|weight| IO_WEIGHTS.contains(&weight))
        {
            let problem = format!("{} is not between 10 and 1000", limit.rate);
            return Err(Invalid::new(format!("{field}.Rate"), problem));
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
    let value = format!("{}.{:09}", nano_cpus / NANO_CPUS_PER_CPU, nano_cpus % NANO_CPUS_PER_CPU);
    let value = value.trim_end_matches('0');
    Err(Invalid::new(field, format!("invalid cpu value {value}: must be at least 0.001")))
}

fn check_memory(field: &str, bytes: u64, bytes_min: u64) -> Checked {
    if bytes == 0 || bytes >= bytes_min {
        return Ok(());
    }
    Err(Invalid::new(
        field,
        format!(
            "invalid memory value {bytes}: must be at least {}MiB ({bytes_min} bytes)",
            bytes_min >> 20
        ),
    ))
}
