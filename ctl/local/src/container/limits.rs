//! Resource limits of a container, under Docker's names.

use clap::Args;
use ctl_client::error::Error;
use ctl_client::flags::container::limits::WeightFlags;
use ctl_client::flags::edit::set;
use ctl_client::flags::parse::amount::{bytes, nano_cpus};
use ctl_client::flags::parse::count;
use proto::local::UpdateRequest;
use syntax::count_or_unlimited as to_limit;
use types::local::{CPU_PERIOD_DEFAULT, CPU_PERIODS};
use types::resources::ResourceRequirements;

/// Limits that `container run` and `container update` share.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Resources")]
pub(super) struct LimitFlags {
    /// Number of CPUs, such as 1.5
    #[arg(long, value_name = "DECIMAL", value_parser = nano_cpus, conflicts_with_all = ["cpu_quota", "cpu_period"])]
    cpus: Option<u64>,
    /// CPU time per period in microseconds (-1 = unlimited); prefer --cpus
    #[arg(long, value_name = "MICROSECONDS", value_parser = to_limit, allow_hyphen_values = true)]
    cpu_quota: Option<u64>,
    /// Period of --cpu-quota in microseconds [default: 100000]
    #[arg(long, value_name = "MICROSECONDS", value_parser = clap::value_parser!(u64).range(CPU_PERIODS), requires = "cpu_quota")]
    pub(super) cpu_period: Option<u64>,
    /// Not possible with cgroup version 2
    #[arg(long, hide = true, value_name = "MICROSECONDS", value_parser = only_zero)]
    cpu_rt_period: Option<u64>,
    /// Not possible with cgroup version 2
    #[arg(long, hide = true, value_name = "MICROSECONDS", value_parser = only_zero)]
    cpu_rt_runtime: Option<u64>,
    /// Memory limit
    #[arg(short, long, value_name = "BYTES", value_parser = bytes)]
    memory: Option<u64>,
    /// Memory soft limit
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    memory_reservation: Option<u64>,
    /// Limit for memory and swap together (-1 = unlimited swap) [default: twice the memory limit]
    #[arg(long, value_name = "BYTES", value_parser = memory_and_swap, allow_hyphen_values = true)]
    memory_swap: Option<MemoryAndSwap>,
    /// Limit the number of processes (0 or -1 = unlimited)
    #[arg(long, value_name = "NUMBER", value_parser = to_limit, allow_hyphen_values = true)]
    pids_limit: Option<u64>,
    #[command(flatten)]
    weights: WeightFlags,
}

#[derive(Clone, Copy, Debug)]
enum MemoryAndSwap {
    Unlimited,
    Bytes(u64),
}

fn memory_and_swap(text: &str) -> Result<MemoryAndSwap, String> {
    match text {
        "-1" => Ok(MemoryAndSwap::Unlimited),
        text => bytes(text).map(MemoryAndSwap::Bytes),
    }
}

/// Parses `--cpu-rt-period` and `--cpu-rt-runtime`, which exist for compatibility and are not read.
fn only_zero(text: &str) -> Result<u64, String> {
    match count(text)? {
        0 => Ok(0),
        _ => Err(
            "the kernel has no limits for real-time processes with cgroup version 2: use --ulimit rtprio \
             and --cap-add SYS_NICE"
                .to_owned(),
        ),
    }
}

impl LimitFlags {
    pub(super) fn apply(self, resources: &mut ResourceRequirements) -> Result<(), Error> {
        let swap_bytes = self.swap_bytes()?;
        set(&mut resources.limits.nano_cpus, self.cpu_limit());
        set(&mut resources.limits.memory_bytes, self.memory);
        set(&mut resources.limits.pids, self.pids_limit);
        set(&mut resources.reservations.memory_bytes, self.memory_reservation);
        resources.swap_bytes = swap_bytes;
        self.weights.apply(resources);
        Ok(())
    }

    /// The request to change only the given limits of a container.
    pub(super) fn into_update_request(self) -> Result<UpdateRequest, Error> {
        Ok(UpdateRequest {
            nano_cpus: self.cpu_limit(),
            cpu_period_us: self.cpu_period,
            memory_bytes: self.memory,
            pids: self.pids_limit,
            memory_reservation_bytes: self.memory_reservation,
            swap_bytes: self.swap_bytes()?,
            cpu_shares: self.weights.cpu_shares,
            cpuset_cpus: self.weights.cpuset_cpus,
            cpuset_mems: self.weights.cpuset_mems,
            block_io_weight: self.weights.blkio_weight.map(u32::from),
            ..UpdateRequest::default()
        })
    }

    /// CPU time in billionths of a CPU, from `--cpus` or else from the quota and its period.
    fn cpu_limit(&self) -> Option<u64> {
        let from_quota = self.cpu_quota.map(|quota| {
            let period = self.cpu_period.unwrap_or(CPU_PERIOD_DEFAULT);
            let nanos = u128::from(quota) * 1_000_000_000 / u128::from(period);
            u64::try_from(nanos).unwrap_or(u64::MAX)
        });
        self.cpus.or(from_quota)
    }

    /// Swap in addition to the memory limit, or -1 for unlimited; Docker's flag includes the
    /// memory. As in Docker, `--memory-swap 0` counts as unset.
    fn swap_bytes(&self) -> Result<Option<i64>, Error> {
        let usage = |problem: &str| Err(Error::Usage(problem.to_owned()));
        match (self.memory_swap, self.memory) {
            (None | Some(MemoryAndSwap::Bytes(0)), _) => Ok(None),
            (Some(MemoryAndSwap::Unlimited), _) => Ok(Some(-1)),
            (Some(MemoryAndSwap::Bytes(_)), None) => usage("--memory-swap requires --memory"),
            (Some(MemoryAndSwap::Bytes(total)), Some(memory)) => {
                let problem = "--memory-swap includes the memory: it must be at least --memory";
                let swap = total.checked_sub(memory).and_then(|swap| i64::try_from(swap).ok());
                if swap.is_some() { Ok(swap) } else { usage(problem) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        limits: LimitFlags,
    }

    fn update(line: &str) -> Result<UpdateRequest, String> {
        let words = ["update"].into_iter().chain(line.split_whitespace());
        let parsed = CommandLine::try_parse_from(words).map_err(|error| error.to_string())?;
        parsed.limits.into_update_request().map_err(|error| error.to_string())
    }

    #[test]
    fn limits_have_dockers_units() {
        let cpus =
            |nano_cpus| UpdateRequest { nano_cpus: Some(nano_cpus), ..UpdateRequest::default() };
        let memory = |memory_mib: Option<u64>, swap_bytes| UpdateRequest {
            memory_bytes: memory_mib.map(|mib| mib << 20),
            swap_bytes,
            ..UpdateRequest::default()
        };
        for (line, expected) in [
            ("", UpdateRequest::default()),
            ("--cpus 1.5", cpus(1_500_000_000)),
            ("--cpu-quota 50000", cpus(500_000_000)),
            (
                "--cpu-quota 2000 --cpu-period 1000",
                UpdateRequest { cpu_period_us: Some(1000), ..cpus(2_000_000_000) },
            ),
            ("-m 64m", memory(Some(64), None)),
            // `--memory-swap` includes the memory, and the request has only the swap.
            ("-m 64m --memory-swap 64m", memory(Some(64), Some(0))),
            ("-m 64m --memory-swap 96m", memory(Some(64), Some(32 << 20))),
            ("--memory-swap -1", memory(None, Some(-1))),
            (
                "--pids-limit -1 --cpu-shares 512 --blkio-weight 300",
                UpdateRequest {
                    pids: Some(0),
                    cpu_shares: Some(512),
                    block_io_weight: Some(300),
                    ..UpdateRequest::default()
                },
            ),
        ] {
            assert_eq!(update(line), Ok(expected), "{line}");
        }
        for (line, expected) in [
            ("--cpus 1 --cpu-quota 5", "cannot be used with"),
            ("--memory-swap 1g", "--memory-swap requires --memory"),
            ("-m 64m --memory-swap 32m", "at least --memory"),
            ("--cpu-quota 5 --cpu-period 0", "is not in 1000..=1000000"),
            ("-m 1x", "it must be a size"),
            ("--cpu-rt-runtime 950000", "no limits for real-time"),
        ] {
            let problem = update(line).unwrap_err();
            assert!(problem.contains(expected), "{line}: {problem}");
        }
    }

    #[test]
    fn flags_set_the_resources_of_a_new_container() {
        let line =
            "update -m 64m --memory-swap 96m --memory-reservation 32m --cpus 2 --cpuset-cpus 0";
        let parsed = CommandLine::parse_from(line.split(' '));
        let mut resources = ResourceRequirements::default();
        parsed.limits.apply(&mut resources).unwrap();
        assert_eq!(resources.limits.memory_bytes, 64 << 20);
        assert_eq!(resources.limits.nano_cpus, 2_000_000_000);
        assert_eq!(resources.reservations.memory_bytes, 32 << 20);
        assert_eq!(resources.swap_bytes, Some(32 << 20));
        assert_eq!(resources.cpu.cpuset_cpus, "0");
    }
}
