//! Finds network devices whose checksum offload corrupts VXLAN packets.

use std::path::Path;
use std::time::Duration;

use types::finding::{Check, Finding};

use crate::program::{Finished, NO_INPUT, run};

/// The driver of VMware's devices. Plain UDP works with it, so the check between nodes passes.
const AFFECTED_DRIVER: &str = "vmxnet3";
const CHECKSUM_OFFLOAD: &str = "tx-checksum-ip-generic";

const ETHTOOL_TIME_LIMIT: Duration = Duration::from_secs(2);

/// Reports the devices of this machine that break overlay networks. Blocks.
#[must_use]
pub fn offload_findings() -> Vec<Finding> {
    findings(Path::new("/sys/class/net"), |device| {
        let listed = run("ethtool", &["-k", device], NO_INPUT, ETHTOOL_TIME_LIMIT);
        // If `ethtool` is missing or fails, the output is empty: the offload counts as on.
        listed.and_then(Finished::require_success).unwrap_or_default()
    })
}

/// `devices` is a directory like `/sys/class/net`; if it is unreadable, nothing is reported.
/// `features` returns the output of `ethtool -k` for a device.
fn findings(devices: &Path, features: impl Fn(&str) -> String) -> Vec<Finding> {
    let Ok(entries) = std::fs::read_dir(devices) else { return Vec::new() };
    let finding = |entry: std::fs::DirEntry| {
        let driver = std::fs::read_link(entry.path().join("device/driver")).ok()?;
        let name = entry.file_name().into_string().ok()?;
        let is_offload_off = || features(&name).contains(&format!("{CHECKSUM_OFFLOAD}: off"));
        if !driver.ends_with(AFFECTED_DRIVER) || is_offload_off() {
            return None;
        }
        let problem = format!(
            "{name} is a {AFFECTED_DRIVER} device with checksum offload, which can corrupt VXLAN \
             packets: connections on overlay networks then hang"
        );
        let remedy =
            format!("run `ethtool -K {name} {CHECKSUM_OFFLOAD} off`, now and at each boot");
        Some(Finding::warning(Check::Offload, problem, remedy))
    };
    entries.flatten().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vmxnet3_is_reported_until_its_offload_is_off() {
        let devices = tempfile::tempdir().unwrap();
        for (name, driver) in [("ens192", "vmxnet3"), ("eth0", "virtio_net")] {
            let device = devices.path().join(name).join("device");
            std::fs::create_dir_all(&device).unwrap();
            let target = format!("../../bus/pci/drivers/{driver}");
            std::os::unix::fs::symlink(target, device.join("driver")).unwrap();
        }
        let remedies = |state: &str| {
            let found = findings(devices.path(), |_| format!("\t{CHECKSUM_OFFLOAD}: {state}\n"));
            found.into_iter().map(|finding| finding.remedy).collect::<Vec<_>>()
        };
        let remedy = "run `ethtool -K ens192 tx-checksum-ip-generic off`, now and at each boot";
        assert_eq!(remedies("on"), [remedy]);
        assert!(remedies("off").is_empty());
    }
}
