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
    let Some(mut both) = fields.get("resources").and_then(|item| item.fields()) else {
        return (resources, devices);
    };
    if let Some(mut limits) = both.get("limits").and_then(|item| item.fields()) {
        let set = &mut resources.limits;
        set.nano_cpus = limits.parse("cpus", nano_cpus).unwrap_or_default();
        set.memory_bytes = limits.bytes("memory").unwrap_or_default();
        set.pids = limits.parse("pids", limit).unwrap_or_default();
        limits.finish();
    }
    if let Some(mut reserved) = both.get("reservations").and_then(|item| item.fields()) {
        let set = &mut resources.reservations;
        set.nano_cpus = reserved.parse("cpus", nano_cpus).unwrap_or_default();
        set.memory_bytes = reserved.bytes("memory").unwrap_or_default();
        for item in reserved.items("generic_resources") {
            set.generic.0.extend(generic(&item));
        }
        devices = reserved.items("devices").iter().flat_map(gpus).collect();
        reserved.finish();
    }
    both.finish();
    (resources, devices)
}

fn generic(item: &Item) -> Option<(String, u64)> {
    let mut fields = item.fields()?;
    let spec = fields.required("discrete_resource_spec");
    fields.finish();
    let mut spec = spec?.fields()?;
    spec.required("kind");
    let amount = (spec.text("kind"), spec.number("value").unwrap_or(1));
    spec.finish();
    Some(amount)
}

/// Unlimited is -1 for containers, and 0 in a spec.
fn limit(text: &str) -> Result<u64, String> {
    match text {
        "-1" => Ok(0),
        text => syntax::count(text),
    }
}

/// Applies the keys that single containers have, such as `mem_limit`.
pub(crate) fn of_container(fields: &mut Fields, resources: &mut ResourceRequirements) {
    let cpus = fields.parse("cpus", nano_cpus);
    let period = fields.number("cpu_period").filter(|period| *period > 0);
    let quota = fields.parse("cpu_quota", limit).filter(|quota| *quota > 0);
    let quota = quota.map(|quota| {
        let nanos = u128::from(quota) * 1_000_000_000;
        let period = period.unwrap_or(CPU_PERIOD_DEFAULT);
        u64::try_from(nanos / u128::from(period)).unwrap_or(u64::MAX)
    });
    if cpus.zip(quota).is_some_and(|(cpus, quota)| cpus != quota) {
        let message = "\"cpus\" and \"cpu_quota\" set different limits: remove one of them";
        fields.item.error(message);
    }
    let memory = fields.bytes("mem_limit");
    let reservation = fields.bytes("mem_reservation");
    let pids = fields.parse("pids_limit", limit);
    let limits = &mut resources.limits;
    let reserved = &mut resources.reservations.memory_bytes;
    same(fields, "cpus", "limits.cpus", &mut limits.nano_cpus, cpus.or(quota));
    same(fields, "mem_limit", "limits.memory", &mut limits.memory_bytes, memory);
    same(fields, "pids_limit", "limits.pids", &mut limits.pids, pids);
    same(fields, "mem_reservation", "reservations.memory", reserved, reservation);
    resources.swap_bytes =
        fields.get("memswap_limit").and_then(|item| swap(&item, limits.memory_bytes));
    resources.memory_swappiness = fields.number("mem_swappiness");
    resources.cpu.shares = fields.number("cpu_shares").unwrap_or_default();
    resources.cpu.cpuset_cpus = fields.text("cpuset");
    if let Some(block_io) = fields.get("blkio_config").and_then(|item| item.fields()) {
        of_block_devices(block_io, resources);
    }
}

fn of_block_devices(mut block_io: Fields, resources: &mut ResourceRequirements) {
    resources.block_io.weight = block_io.number("weight").unwrap_or_default();
    for (key, kind) in [
        ("device_read_bps", BlockIoKind::ReadBytes),
        ("device_write_bps", BlockIoKind::WriteBytes),
        ("device_read_iops", BlockIoKind::ReadOperations),
        ("device_write_iops", BlockIoKind::WriteOperations),
        ("weight_device", BlockIoKind::Weight),
    ] {
        for item in block_io.items(key) {
            let Some(mut device) = item.fields() else {
                continue;
            };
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

/// Sets a value from `key`, and reports a conflict with the `other` key in `deploy.resources`.
fn same<T: Copy + Default + PartialEq + Display>(
    fields: &Fields,
    key: &str,
    other: &str,
    value: &mut T,
    given: Option<T>,
) {
    let Some(given) = given else { return };
    if *value != T::default() && *value != given {
        fields.item.error(format_args!(
            "{key:?} and \"deploy.resources.{other}\" have different values: remove one of them"
        ));
    }
    *value = given;
}

/// Converts `memswap_limit`, the sum of memory and swap, to the swap alone.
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
