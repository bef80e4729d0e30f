//! The resources and the restart policy of a container, which an update can change. In a request,
//! zero leaves a setting as it is. A *description* is the answer of `docker inspect`.

use types::local::{
    CPU_PERIOD_DEFAULT, CPU_PERIODS, LocalSpec, Requested, RestartPolicy, cpu_quota_us,
};
use types::resources::{
    BlockIo, BlockIoKind, BlockIoLimit, CpuOptions, Limits, MEMORY_LIMIT_MIN, ResourceRequirements,
};

use crate::host_config::{DeviceLimit, HostConfig};
use crate::{Error, is_default};

/// The value of `MemorySwap`, and of `swap_bytes` in a spec, that sets no limit.
pub(crate) const UNLIMITED_SWAP: i64 = -1;
const SWAPPINESS_UNSET: i64 = -1;
const NANO_CPUS_PER_CPU: u128 = 1_000_000_000;

fn set_unless_zero<T: Default + PartialEq>(stored: &mut T, new: T) {
    if !is_default(&new) {
        *stored = new;
    }
}

impl HostConfig {
    pub fn restart(&self) -> Result<Option<RestartPolicy>, Error> {
        // The policy is written like the value of `--restart`, to reuse the parser of that flag.
        let name = &self.restart_policy.name;
        let text = match self.restart_policy.maximum_retry_count {
            _ if name.is_empty() => return Ok(None),
            0 => name.clone(),
            count => format!("{name}:{count}"),
        };
        let invalid =
            |problem| Error::invalid(format!("invalid restart policy '{text}': {problem}"));
        syntax::restart::restart_policy(&text).map(Some).map_err(invalid)
    }

    /// Changes the resources that the request sets. The caller validates the result.
    pub fn apply_resources(&self, stored: &mut ResourceRequirements) -> Result<(), Error> {
        if let Some(nano_cpus) = self.nano_cpus_limit()? {
            stored.limits.nano_cpus = nano_cpus;
        }
        self.apply_memory(stored)?;
        if let Some(pids) = self.pids_limit {
            // A negative value becomes 0, which means no limit in a spec.
            stored.limits.pids = u64::try_from(pids).unwrap_or_default();
        }
        set_unless_zero(&mut stored.cpu.shares, self.cpu_shares);
        set_unless_zero(&mut stored.cpu.cpuset_cpus, self.cpuset_cpus.clone());
        set_unless_zero(&mut stored.cpu.cpuset_mems, self.cpuset_mems.clone());
        set_unless_zero(&mut stored.block_io.weight, self.blkio_weight);
        for (kind, requested) in [
            (BlockIoKind::Weight, &self.blkio_weight_device),
            (BlockIoKind::ReadBytes, &self.blkio_device_read_bps),
            (BlockIoKind::WriteBytes, &self.blkio_device_write_bps),
            (BlockIoKind::ReadOperations, &self.blkio_device_read_iops),
            (BlockIoKind::WriteOperations, &self.blkio_device_write_iops),
        ] {
            // A list that is not empty replaces all stored limits of its kind.
            if !requested.is_empty() {
                stored.block_io.limits.retain(|limit| limit.kind != kind);
            }
            for DeviceLimit { path, rate, weight } in requested.iter().cloned() {
                let rate = if kind == BlockIoKind::Weight { weight.into() } else { rate };
                stored.block_io.limits.push(BlockIoLimit { path, kind, rate });
            }
        }
        Ok(())
    }

    /// The period of the CPU quota, if the request sets one and does not use `NanoCpus` instead.
    pub fn cpu_period_us(&self) -> Option<u64> {
        (self.nano_cpus == 0 && self.cpu_period != 0).then_some(self.cpu_period)
    }

    /// Fills in the CPU period, CPU quota and unlimited swap of the container where this update
    /// omits them. Returns the fields that descriptions must repeat, because a spec lacks them.
    pub fn continue_from(&mut self, stored: &LocalSpec) -> Requested {
        // A spec stores the ratio of quota and period, so a change of one needs the other.
        if self.nano_cpus == 0 {
            if self.cpu_period == 0 {
                self.cpu_period = stored.cpu_period_us.unwrap_or_default();
            } else if self.cpu_quota == 0 {
                let period = stored.cpu_period_us.unwrap_or(CPU_PERIOD_DEFAULT);
                let quota = cpu_quota_us(stored.task.resources.limits.nano_cpus, period);
                self.cpu_quota = i64::try_from(quota).unwrap_or(i64::MAX);
            }
        }
        // Unlimited swap without a memory limit is only recorded in `stored.requested`, the fields
        // as the client wrote them. It must take effect if this update adds a memory limit.
        let had_memory_limit = stored.task.resources.limits.memory_bytes > 0;
        let had_unlimited_swap = !had_memory_limit && stored.requested.contains_key("MemorySwap");
        if self.memory_swap == 0 && had_unlimited_swap {
            self.memory_swap = UNLIMITED_SWAP;
        }
        let mut requested = self.requested_quota();
        // Descriptions show a removed limit as 0, but one that was never set as `null`.
        if self.pids_limit.is_some_and(|limit| limit <= 0) {
            requested.insert("PidsLimit".to_owned(), 0.into());
        }
        requested
    }

    /// The fields `CpuPeriod` and `CpuQuota`, as far as the request sets them.
    pub(crate) fn requested_quota(&self) -> Requested {
        let mut requested = Requested::new();
        if self.cpu_period != 0 {
            requested.insert("CpuPeriod".to_owned(), self.cpu_period.into());
        }
        if self.cpu_quota != 0 {
            requested.insert("CpuQuota".to_owned(), self.cpu_quota.into());
        }
        requested
    }

    /// Fills the resource fields of a description.
    pub(crate) fn set_resources(&mut self, resources: &ResourceRequirements) {
        let ResourceRequirements {
            limits: Limits { nano_cpus, memory_bytes, pids },
            reservations,
            swap_bytes,
            memory_swappiness,
            cpu: CpuOptions { shares, cpuset_cpus, cpuset_mems },
            block_io: BlockIo { weight, limits: io_limits },
        } = resources;
        self.nano_cpus = *nano_cpus;
        self.memory = *memory_bytes;
        self.pids_limit = (*pids > 0).then(|| i64::try_from(*pids).unwrap_or(i64::MAX));
        self.memory_reservation = reservations.memory_bytes;
        // Docker's `MemorySwap` includes the memory. Without a limit of its own, the swap is as
        // large as the memory. Unlimited swap is negative, and becomes `None` here.
        let swap = swap_bytes.map_or(Some(*memory_bytes), |swap| u64::try_from(swap).ok());
        let total = swap.and_then(|swap| i64::try_from(memory_bytes.saturating_add(swap)).ok());
        self.memory_swap = total.unwrap_or(UNLIMITED_SWAP);
        self.memory_swappiness = memory_swappiness.map(Into::into);
        self.cpu_shares = *shares;
        self.cpuset_cpus.clone_from(cpuset_cpus);
        self.cpuset_mems.clone_from(cpuset_mems);
        self.blkio_weight = *weight;
        for BlockIoLimit { path, kind, rate } in io_limits.iter().cloned() {
            let limit = if kind == BlockIoKind::Weight {
                DeviceLimit { path, rate: 0, weight: u16::try_from(rate).unwrap_or(u16::MAX) }
            } else {
                DeviceLimit { path, rate, weight: 0 }
            };
            let list = match kind {
                BlockIoKind::Weight => &mut self.blkio_weight_device,
                BlockIoKind::ReadBytes => &mut self.blkio_device_read_bps,
                BlockIoKind::WriteBytes => &mut self.blkio_device_write_bps,
                BlockIoKind::ReadOperations => &mut self.blkio_device_read_iops,
                BlockIoKind::WriteOperations => &mut self.blkio_device_write_iops,
            };
            list.push(limit);
        }
    }

    /// The new CPU limit in billionths of a CPU, or `None` if the request leaves it unchanged. A
    /// negative quota removes the limit, which gives 0.
    pub(crate) fn nano_cpus_limit(&self) -> Result<Option<u64>, Error> {
        let period = match self.cpu_period {
            0 => CPU_PERIOD_DEFAULT,
            period if CPU_PERIODS.contains(&period) => period,
            period => {
                let problem = format!("{period} is not from 1000 to 1000000");
                return Err(Error::field("CpuPeriod", problem));
            }
        };
        match (self.nano_cpus, self.cpu_quota) {
            (0, 0) => Ok(None),
            (0, quota @ 1..) => {
                let nanos =
                    u128::from(quota.unsigned_abs()) * NANO_CPUS_PER_CPU / u128::from(period);
                Ok(Some(u64::try_from(nanos).unwrap_or(u64::MAX)))
            }
            (_, 1..) => Err(Error::invalid(
                "Conflicting options: Nano CPUs and CPU Quota cannot both be set",
            )),
            (nano_cpus, _) => Ok(Some(nano_cpus)),
        }
    }

    fn apply_memory(&self, stored: &mut ResourceRequirements) -> Result<(), Error> {
        if (1..MEMORY_LIMIT_MIN).contains(&self.memory) {
            return Err(Error::invalid("Minimum memory limit allowed is 6MB"));
        }
        set_unless_zero(&mut stored.limits.memory_bytes, self.memory);
        set_unless_zero(&mut stored.reservations.memory_bytes, self.memory_reservation);
        let memory = i64::try_from(stored.limits.memory_bytes).unwrap_or(i64::MAX);
        match self.memory_swap {
            0 => {}
            // A negative value means unlimited swap, which is only stored with a memory limit.
            ..0 => stored.swap_bytes = (memory > 0).then_some(UNLIMITED_SWAP),
            total if memory > 0 && total >= memory => stored.swap_bytes = Some(total - memory),
            total => {
                let problem = format!("{total} includes the memory: set Memory to at most this");
                return Err(Error::field("MemorySwap", problem));
            }
        }
        let requested = self.memory_swappiness.filter(|percent| *percent != SWAPPINESS_UNSET);
        if let Some(swappiness) = requested {
            let invalid =
                |_| Error::field("MemorySwappiness", format!("{swappiness} is not from 0 to 100"));
            stored.memory_swappiness = Some(u8::try_from(swappiness).map_err(invalid)?);
        }
        Ok(())
    }
}
