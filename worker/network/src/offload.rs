//! Finds network devices whose checksum offload corrupts VXLAN packets.

use std::path::Path;
use std::time::Duration;

use types::host_check::Finding;

use crate::program::{NO_INPUT, run};

/// The driver of VMware's devices. Plain UDP works with it, so UDP probes do not show the problem.
const DRIVER: &str = "vmxnet3";
const FEATURE: &str = "tx-checksum-ip-generic";

const TIME_LIMIT: Duration = Duration::from_secs(2);

/// Reports the devices of this machine that break overlay networks. Blocks.
#[must_use]
pub fn offload_findings() -> Vec<Finding> {
    findings(Path::new("/sys/class/net"), |device| {
        let listed = run("ethtool", &["-k", device], NO_INPUT, TIME_LIMIT);
        // Without `ethtool`, the feature counts as on, which is its default.
        listed.and_then(|command| command.require_success()).unwrap_or_default()
    })
}

/// `features` returns the output of `ethtool -k` for a device.
fn findings(devices: &Path, features: impl Fn(&str) -> String) -> Vec<Finding> {
    let Ok(entries) = std::fs::read_dir(devices) else { return Vec::new() };
    let finding = |entry: std::fs::DirEntry| {
        let driver = std::fs::read_link(entry.path().join("device/driver")).ok()?;
        let name = entry.file_name().into_string().ok()?;
        let is_affected =
            driver.ends_with(DRIVER) && !features(&name).contains(&format!("{FEATURE}: off"));
        if !is_affected {
            return None;
        }
        let problem = format!(
            "{name} is a {DRIVER} device with checksum offload, which can corrupt VXLAN \
             packets: connections on overlay networks then hang"
        );
        let remedy = format!("run `ethtool -K {name} {FEATURE} off`, now and at each boot");
        Some(Finding::warning("offload", problem, remedy))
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
            let found = findings(devices.path(), |_| format!("\t{FEATURE}: {state}\n"));
            Vec::from_iter(found.into_iter().map(|finding| finding.remedy))
        };
        let remedy = "run `ethtool -K ens192 tx-checksum-ip-generic off`, now and at each boot";
        assert_eq!(remedies("on"), [remedy]);
        assert!(remedies("off").is_empty());
    }
}
