//! Resources of a service: `deploy.resources`, and keys outside of `deploy` such as `mem_limit`.

use syntax::amount::nano_cpus;
use syntax::count_or_unlimited;
use types::container_spec::Device;
use types::local::CPU_PERIOD_DEFAULT;
use types::resources::{BlockIoKind, BlockIoLimit, ResourceRequirements};

use crate::container::requested_gpus;
use crate::fields::{Fields, Item};

const NANO_CPUS_PER_CPU: u128 = 1_000_000_000;

/// The resources in `deploy.resources`, and the GPUs that they reserve.
pub(crate) fn read_deploy_resources(fields: &mut Fields) -> (ResourceRequirements, Vec<Device>) {
    let mut resources = ResourceRequirements::default();
    let mut devices = vec![];
    let Some(mut section) = fields.section("resources") else { return (resources, devices) };
    if let Some(mut limits) = section.section("limits") {
        let amounts = &mut resources.limits;
        amounts.nano_cpus = limits.parse("cpus", nano_cpus).unwrap_or_default();
        amounts.memory_bytes = limits.bytes("memory").unwrap_or_default();
        amounts.pids = limits.parse("pids", count_or_unlimited).unwrap_or_default();
        limits.report_unknown_keys();
    }
    if let Some(mut reserved) = section.section("reservations") {
        let amounts = &mut resources.reservations;
        amounts.nano_cpus = reserved.parse("cpus", nano_cpus).unwrap_or_default();
        amounts.memory_bytes = reserved.bytes("memory").unwrap_or_default();
        for item in reserved.items_or_text("generic_resources") {
            amounts.generic.0.extend(generic_resource(&item));
        }
        devices = reserved.items_or_text("devices").iter().flat_map(requested_gpus).collect();
        reserved.report_unknown_keys();
    }
    section.report_unknown_keys();
    (resources, devices)
}

/// The kind of a resource and its amount. Without a `value`, one unit is reserved.
fn generic_resource(item: &Item) -> Option<(String, u64)> {
    let mut fields = item.fields()?;
    let spec_item = fields.required("discrete_resource_spec");
    fields.report_unknown_keys();
    let mut spec = spec_item?.fields()?;
    spec.report_if_missing("kind");
    let kind = spec.text("kind");
    let amount = spec.number("value").unwrap_or(1);
    spec.report_unknown_keys();
    Some((kind, amount))
}

/// The limit of `cpus`, or of `cpu_quota` and `cpu_period`, for which 0 means "not set".
fn read_nano_cpus(fields: &mut Fields) -> Option<u64> {
    let cpus = fields.parse("cpus", nano_cpus);
    let period = fields.number("cpu_period").filter(|period| *period > 0);
    let quota = fields.parse("cpu_quota", count_or_unlimited).filter(|quota| *quota > 0);
    // The quota is the CPU time in each period, so their ratio is a number of CPUs.
    let quota_cpus = quota.map(|quota| {
        let divisor = u128::from(period.unwrap_or(CPU_PERIOD_DEFAULT));
        u64::try_from(u128::from(quota) * NANO_CPUS_PER_CPU / divisor).unwrap_or(u64::MAX)
    });
    if cpus.zip(quota_cpus).is_some_and(|(cpus, quota_cpus)| cpus != quota_cpus) {
        let message = "\"cpus\" and \"cpu_quota\" set different limits: remove one of them";
        fields.item.error(message);
    }
    cpus.or(quota_cpus)
}

/// Applies the keys outside of `deploy`, such as `mem_limit`, after those of `deploy.resources`.
pub(crate) fn apply_container_keys(fields: &mut Fields, resources: &mut ResourceRequirements) {
    let cpus = read_nano_cpus(fields);
    let memory = fields.bytes("mem_limit");
    let reservation = fields.bytes("mem_reservation");
    let pids = fields.parse("pids_limit", count_or_unlimited);
    let limits = &mut resources.limits;
    set_checked(fields, "cpus", "limits.cpus", &mut limits.nano_cpus, cpus);
    set_checked(fields, "mem_limit", "limits.memory", &mut limits.memory_bytes, memory);
    set_checked(fields, "pids_limit", "limits.pids", &mut limits.pids, pids);
    let target = &mut resources.reservations.memory_bytes;
    set_checked(fields, "mem_reservation", "reservations.memory", target, reservation);
    resources.swap_bytes =
        fields.get("memswap_limit").and_then(|item| swap_bytes(&item, limits.memory_bytes));
    resources.memory_swappiness = fields.number("mem_swappiness");
    resources.cpu.shares = fields.number("cpu_shares").unwrap_or_default();
    resources.cpu.cpuset_cpus = fields.text("cpuset");
    if let Some(block_io) = fields.section("blkio_config") {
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
        for item in block_io.items_or_text(key) {
            let Some(mut device) = item.fields() else { continue };
            let path = device.text("path");
            let weight_or_rate = if kind == BlockIoKind::Weight {
                device.number("weight")
            } else {
                device.bytes("rate")
            };
            let rate = weight_or_rate.unwrap_or_default();
            device.report_unknown_keys();
            resources.block_io.limits.push(BlockIoLimit { path, kind, rate });
        }
    }
    block_io.report_unknown_keys();
}

/// Stores the `value` of `key` in `target`, which is zero unless `deploy_key` has set it. It is an
/// error if both keys are set and differ.
fn set_checked(fields: &Fields, key: &str, deploy_key: &str, target: &mut u64, value: Option<u64>) {
    let Some(value) = value else { return };
    if *target != 0 && *target != value {
        fields.item.error(format_args!(
            "{key:?} and \"deploy.resources.{deploy_key}\" have different values: remove one of them"
        ));
    }
    *target = value;
}

/// Converts `memswap_limit`, the sum of memory and swap, to swap alone. Both in the files and in
/// the result, -1 means unlimited. A sum of 0 counts as not set.
fn swap_bytes(item: &Item, memory_bytes: u64) -> Option<i64> {
    if item.node.text() == Some("-1") {
        return Some(-1);
    }
    let total = item.parse(types::size::bytes).filter(|total| *total > 0)?;
    if memory_bytes == 0 {
        item.error("it includes the memory: \"mem_limit\" is required too");
        return None;
    }
    let swap = total.checked_sub(memory_bytes).and_then(|bytes| i64::try_from(bytes).ok());
    if swap.is_none() {
        item.error("it includes the memory: it must be at least \"mem_limit\"");
    }
    swap
}
