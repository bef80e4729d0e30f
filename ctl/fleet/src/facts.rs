//! The facts about a machine that decide whether swarm can be installed on it.

use ctl_client::output::human;
use proto::UPGRADE_FREE_BYTES_MIN;
use proto::maintenance::Installation;
use types::Timestamp;
use types::reboot::BootId;

use crate::interfaces::Interfaces;
use crate::release::Variant;

const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];
const KERNEL_MIN: (u32, u32) = (5, 10);
/// Maximum difference to the clock of the client. Certificates depend on the time.
const CLOCK_OFFSET_SECONDS_MAX: u64 = 60;

/// The output of `probe.sh`.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub hostname: String,
    pub(crate) boot_id: Option<BootId>,
    system: String,
    kernel: String,
    architecture: String,
    clock_offset_seconds: u64,
    free_bytes: u64,
    has_init: bool,
    missing_tools: Vec<String>,
    pub(crate) interfaces: Interfaces,
    /// `None` if swarm is not installed.
    pub(crate) installation: Option<Installation>,
    /// Whether `install.sh` was interrupted.
    pub(crate) is_incomplete: bool,
    /// Whether the default state directory has the settings of a node.
    pub has_membership: bool,
}

impl Facts {
    pub(crate) fn parse(output: &str, now: Timestamp) -> Self {
        let mut facts = Self::default();
        let now_seconds = now.since(Timestamp::default()).as_secs();
        let lines = output.lines().filter_map(|line| line.strip_prefix("swarm-fact "));
        for (name, value) in lines.filter_map(|line| line.split_once(' ')) {
            let number = value.parse::<u64>().unwrap_or_default();
            match name {
                "hostname" => value.clone_into(&mut facts.hostname),
                "boot_id" => facts.boot_id = BootId::new(value),
                "system" => value.clone_into(&mut facts.system),
                "kernel" => value.clone_into(&mut facts.kernel),
                "architecture" => value.clone_into(&mut facts.architecture),
                "time" => facts.clock_offset_seconds = number.abs_diff(now_seconds),
                "free_kib" => facts.free_bytes = number.saturating_mul(1024),
                "has_init" => facts.has_init = true,
                "missing_tool" => facts.missing_tools.push(value.to_owned()),
                "address" => facts.interfaces.add_address(value),
                "tunnel" => facts.interfaces.tunnels.push(value.to_owned()),
                "installation" => {
                    let name = format!("INSTALLATION_{}", value.to_uppercase());
                    facts.installation = Installation::from_str_name(&name);
                }
                "is_incomplete" => facts.is_incomplete = true,
                "has_membership" => facts.has_membership = true,
                _ => {}
            }
        }
        facts
    }

    /// The file that the machine needs. A new one gets the archive, which fits all distributions.
    pub(crate) fn variant(&self) -> Variant {
        let installation = self.installation.unwrap_or(Installation::Archive);
        Variant { architecture: self.architecture.clone(), installation }
    }

    /// All reasons why the machine cannot be a node.
    pub(crate) fn problems(&self) -> Vec<String> {
        let Self { system, kernel, architecture, .. } = self;
        if system != "Linux" {
            return vec![format!("its system is {system:?}: nodes need Linux")];
        }
        let mut numbers = kernel.split(['.', '-', '+']).map(|part| part.parse().unwrap_or(0));
        let kernel_version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        let (major_min, minor_min) = KERNEL_MIN;
        let checks = [
            (
                ARCHITECTURES.contains(&architecture.as_str()),
                format!("its architecture is {architecture}: nodes need x86_64 or aarch64"),
            ),
            (
                kernel_version >= KERNEL_MIN,
                format!("its kernel is {kernel}: nodes need Linux {major_min}.{minor_min}"),
            ),
            (self.has_init, "it runs neither systemd nor OpenRC".to_owned()),
            (self.missing_tools.is_empty(), format!("install {}", self.missing_tools.join(", "))),
            (
                self.clock_offset_seconds <= CLOCK_OFFSET_SECONDS_MAX,
                format!(
                    "its clock differs from this one by {} s: run `timedatectl set-ntp true` on the wrong one",
                    self.clock_offset_seconds
                ),
            ),
        ];
        checks.into_iter().filter(|(is_met, _)| !is_met).map(|(_, problem)| problem).collect()
    }

    /// The reason why no release can be installed now, if there is one.
    pub(crate) fn obstacle(&self) -> Option<String> {
        if self.installation == Some(Installation::Apt) {
            return Some(MANAGED_BY_APT.to_owned());
        }
        lack_of_space(self.free_bytes)
    }
}

pub(crate) const MANAGED_BY_APT: &str =
    "its package is on hold or comes from a repository: upgrade it with apt";

pub(crate) fn lack_of_space(free_bytes: u64) -> Option<String> {
    (free_bytes < UPGRADE_FREE_BYTES_MIN).then(|| {
        let [free, needed] = [free_bytes, UPGRADE_FREE_BYTES_MIN].map(human::memory);
        format!("its disk has {free} free: /usr and /var/lib need {needed}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "Welcome\nswarm-fact system Linux\nswarm-fact kernel 6.1.0-18-amd64\n\
                        swarm-fact architecture aarch64\nswarm-fact time 1010\n\
                        swarm-fact free_kib 900000\nswarm-fact has_init yes\n";

    #[test]
    fn unfit_machines_are_explained() {
        // The last value of a fact counts.
        for (fact, expected) in [
            ("kernel 5.10.0", ""),
            ("kernel 5.4.0-169-generic", "nodes need Linux 5.10"),
            ("kernel \u{1b}[2J", "nodes need Linux 5.10"),
            ("system Darwin", "nodes need Linux"),
            ("architecture armv7l", "nodes need x86_64 or aarch64"),
            ("time 400", "differs from this one by 600 s"),
            ("missing_tool tar", "install tar"),
            ("free_kib 1024", "has 1MiB free"),
            ("installation apt", "upgrade it with apt"),
        ] {
            let facts =
                Facts::parse(&format!("{GOOD}swarm-fact {fact}\n"), Timestamp::from_secs(1000));
            let found: String = facts.problems().into_iter().chain(facts.obstacle()).collect();
            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{fact}: {found}"
            );
        }
    }
}
