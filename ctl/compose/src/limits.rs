//! Resources of a service: the keys of `deploy.resources`, and those of single containers.

use std::fmt::Display;

use syntax::amount::nano_cpus;
use types::container_spec::Device;
use types::local::CPU_PERIOD_DEFAULT;
use types::resources::{BlockIoKind, BlockIoLimit, ResourceRequirements};

use crate::container::gpus;
use crate::fields::{Fields, Item};

/// The resources in `deploy.resources`, and the devices that they reserve.
pub(crate) fn of_deploy(fields: &mut Fields) -> (ResourceRequirements, Vec<Device>) {
    let mut resources = ResourceRequirements::default();
    let mut devices = vec![];
    let Some(mut section) = fields.get("resources").and_then(|item| item.fields()) else {
        return (resources, devices);
    };
    if let Some(mut limits) = section.get("limits").and_then(|item| item.fields()) {
        let amounts = &mut resources.limits;
        amounts.nano_cpus = limits.parse("cpus", nano_cpus).unwrap_or_default();
        amounts.memory_bytes = limits.bytes("memory").unwrap_or_default();
        amounts.pids = limits.parse("pids", count_or_unlimited).unwrap_or_default();
        limits.finish();
    }
    if let Some(mut reserved) = section.get("reservations").and_then(|item| item.fields()) {
        let amounts = &mut resources.reservations;
        amounts.nano_cpus = reserved.parse("cpus", nano_cpus).unwrap_or_default();
        amounts.memory_bytes = reserved.bytes("memory").unwrap_or_default();
        for item in reserved.items("generic_resources") {
            amounts.generic.0.extend(generic_resource(&item));
        }
        devices = reserved.items("devices").iter().flat_map(gpus).collect();
        reserved.finish();
    }
    section.finish();
    (resources, devices)
}

fn generic_resource(item: &Item) -> Option<(String, u64)> {
    let mut fields = item.fields()?;
    let spec = fields.required("discrete_resource_spec");
    fields.finish();
    let mut spec = spec?.fields()?;
    spec.required("kind");
    let amount = (spec.text("kind"), spec.number("value").unwrap_or(1));
    spec.finish();
    Some(amount)
}

/// Parses a count. Compose files write -1 for unlimited, which is 0 in a spec.
fn count_or_unlimited(text: &str) -> Result<u64, String> {
    match text {
        "-1" => Ok(0),
        text => syntax::count(text),
    }
}

/// Applies the keys outside of `deploy`, such as `mem_limit`, after those of `deploy.resources`.
pub(crate) fn of_container(fields: &mut Fields, resources: &mut ResourceRequirements) {
    let cpus = fields.parse("cpus", nano_cpus);
    let period = fields.number("cpu_period").filter(|period| *period > 0);
    let quota = fields.parse("cpu_quota", count_or_unlimited).filter(|quota| *quota > 0);
    // The quota is the CPU time in each period, so their ratio is a number of CPUs.
    let quota_cpus = quota.map(|quota| {
        let nanos = u128::from(quota) * 1_000_000_000;
        let period = period.unwrap_or(CPU_PERIOD_DEFAULT);
        u64::try_from(nanos / u128::from(period)).unwrap_or(u64::MAX)
    });
    if cpus.zip(quota_cpus).is_some_and(|(cpus, quota_cpus)| cpus != quota_cpus) {
        let message = "\"cpus\" and \"cpu_quota\" set different limits: remove one of them";
        fields.item.error(message);
    }
    let memory = fields.bytes("mem_limit");
    let reservation = fields.bytes("mem_reservation");
    let pids = fields.parse("pids_limit", count_or_unlimited);
    let limits = &mut resources.limits;
    let reserved = &mut resources.reservations.memory_bytes;
    set_and_compare(fields, "cpus", "limits.cpus", &mut limits.nano_cpus, cpus.or(quota_cpus));
    set_and_compare(fields, "mem_limit", "limits.memory", &mut limits.memory_bytes, memory);
    set_and_compare(fields, "pids_limit", "limits.pids", &mut limits.pids, pids);
    set_and_compare(fields, "mem_reservation", "reservations.memory", reserved, reservation);
    resources.swap_bytes =
        fields.get("memswap_limit").and_then(|item| swap(&item, limits.memory_bytes));
    resources.memory_swappiness = fields.number("mem_swappiness");
    resources.cpu.shares = fields.number("cpu_shares").unwrap_or_default();
    resources.cpu.cpuset_cpus = fields.text("cpuset");
    if let Some(block_io) = fields.get("blkio_config").and_then(|item| item.fields()) {
        read_block_io(block_io, resources);
    }
}

fn read_block_io(mut block_io: Fields, resources: &mut ResourceRequirements) {
    resources.block_io.weight = block_io.number("weight").unwrap_or_default();
    for (key, kind) in [
        ("device_read_bps", BlockIoKind::ReadBytes),
        ("device_write_bps", BlockIoKind::WriteBytes),
        ("device_read_iops", BlockIoKind::ReadOperations),
        ("device_write_iops", BlockIoKind::WriteOperations),
        ("weight_device", BlockIoKind::Weight),
    ] {
        for item in block_io.items(key) {
            let Some(mut device) = item.fields() else { continue };
            let path = device.text("path");
            let rate = if kind == BlockIoKind::Weight {
                device.number("weight")
            } else {
                device.bytes("rate")
            };
            let rate = rate.unwrap_or_default();
            device.finish();
            resources.block_io.limits.push(BlockIoLimit { path, kind, rate });
        }
    }
    block_io.finish();
}

/// Stores the `new_value` of `key` in `value`, which is zero unless `deploy_key` has set it. It is
/// an error if both keys are set and differ.
fn set_and_compare<T: Copy + Default + PartialEq + Display>(
    fields: &Fields,
    key: &str,
    deploy_key: &str,
    value: &mut T,
    new_value: Option<T>,
) {
    let Some(new_value) = new_value else { return };
    if *value != T::default() && *value != new_value {
        fields.item.error(format_args!(
            "{key:?} and \"deploy.resources.{deploy_key}\" have different values: remove one of them"
        ));
    }
    *value = new_value;
}

/// Converts `memswap_limit`, the sum of memory and swap, to swap alone. -1 stays, and means
/// unlimited; 0 means that the key is not set.
fn swap(item: &Item, memory_bytes: u64) -> Option<i64> {
    if item.node.text() == Some("-1") {
        return Some(-1);
    }
    let total = item.parse(types::size::bytes)?;
    let swap = total.checked_sub(memory_bytes).and_then(|swap| i64::try_from(swap).ok());
    match (total, memory_bytes) {
        (0, _) => None,
        (_, 0) => {
            item.error("it includes the memory: \"mem_limit\" is required too");
            None
        }
        _ if swap.is_none() => {
            item.error("it includes the memory: it must be at least \"mem_limit\"");
            None
        }
        _ => swap,
    }
}
