//! Features of the kernel: version, modules, cgroups, seccomp, AppArmor.

use std::path::Path;

use types::finding::{Check, Finding};
use types::fitness::CgroupController;

/// The oldest supported kernel, as major and minor version.
const VERSION_MIN: (u32, u32) = (5, 10);
/// Name of the AppArmor profile for containers, which the installer loads.
const APPARMOR_PROFILE: &str = "swarmd-container";

/// The required modules: the name, a kernel symbol that proves that the module is built in or
/// loaded, and the consequence if it is missing.
const MODULES: [(&str, &str, &str); 5] = [
    ("overlay", "ovl_fill_super", "containers cannot start"),
    ("nf_tables", "nf_tables_newtable", "services have no load balancing and no published ports"),
    ("bridge", "br_dev_xmit", "containers have no networks"),
    ("vxlan", "vxlan_xmit", "overlay networks do not work"),
    ("tun", "tun_chr_open", "tasks on encrypted networks cannot start on this node"),
];

pub(crate) fn check() -> Vec<Finding> {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let mut findings: Vec<Finding> = check_version(&release).into_iter().collect();
    let modules = Modules::read(&release);
    for (module, symbol, consequence) in MODULES {
        if !modules.has(module, symbol) {
            findings.push(missing_module(module, consequence));
        }
    }
    findings.extend(missing_controllers().into_iter().map(disabled_controller));
    if !read_or_empty("/proc/self/status").contains("\nSeccomp:") {
        findings.push(Finding::warning(
            Check::Kernel,
            "seccomp is missing: containers can use all system calls",
            "install a kernel with CONFIG_SECCOMP_FILTER",
        ));
    }
    findings.extend(check_apparmor(
        &read_or_empty("/sys/module/apparmor/parameters/enabled"),
        &read_or_empty("/sys/kernel/security/apparmor/profiles"),
    ));
    findings
}

fn missing_module(module: &str, consequence: &str) -> Finding {
    // A node in a container cannot see the modules that its host would load on demand, so the
    // module may still be available, and this is only a warning.
    if this_process::is_in_user_namespace() {
        Finding::warning(
            Check::Kernel,
            format!("the module {module} is not loaded: without it, {consequence}"),
            format!("run `modprobe {module}` on the host of this container"),
        )
    } else {
        Finding::error(
            Check::Kernel,
            format!("the module {module} is missing: {consequence}"),
            format!("run `modprobe {module}`, or install a kernel with this module"),
        )
    }
}

/// The content of a file. One that cannot be read counts as empty, because it lists no feature.
fn read_or_empty(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Whether a kernel release is older than `(major, minor)`. False if it cannot be parsed.
pub(crate) fn is_older(release: &str, version: (u32, u32)) -> bool {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit());
    let mut next_number = || numbers.next()?.parse::<u32>().ok();
    let (Some(major), Some(minor)) = (next_number(), next_number()) else { return false };
    (major, minor) < version
}

/// Whether the running kernel is older than this major and minor version.
#[must_use]
pub fn is_kernel_older(version: (u32, u32)) -> bool {
    is_older(&rustix::system::uname().release().to_string_lossy(), version)
}

fn check_version(release: &str) -> Option<Finding> {
    let remedy = "install a newer kernel; Debian 12 and Ubuntu 24.04 have one";
    let (major, minor) = VERSION_MIN;
    is_older(release, VERSION_MIN).then(|| {
        let problem = format!("Linux {release} is too old: containers need Linux {major}.{minor}");
        Finding::error(Check::Kernel, problem, remedy)
    })
}

/// The modules of the running kernel, whether they are loaded or not.
struct Modules {
    /// Lists of the modules on disk, and of those that are part of the kernel.
    module_lists: String,
    /// The content of `/proc/filesystems`, which lists modules such as `overlay`.
    file_systems: String,
    /// The content of `/proc/kallsyms`, once it is needed.
    symbols: std::cell::OnceCell<String>,
}

impl Modules {
    fn read(release: &str) -> Self {
        let list = |name: &str| read_or_empty(&format!("/lib/modules/{release}/{name}"));
        Self {
            module_lists: list("modules.dep") + &list("modules.builtin"),
            file_systems: read_or_empty("/proc/filesystems"),
            symbols: std::cell::OnceCell::new(),
        }
    }

    fn has(&self, module: &str, symbol: &str) -> bool {
        Path::new("/sys/module").join(module).exists()
            || self.file_systems.split_whitespace().any(|name| name == module)
            || self.module_lists.contains(&format!("/{module}.ko"))
            // The list of symbols is large, so it is read last.
            || self
                .symbols
                .get_or_init(|| read_or_empty("/proc/kallsyms"))
                .contains(&format!(" {symbol}\n"))
    }
}

/// The controllers that this kernel lacks or has disabled.
#[must_use]
pub fn missing_controllers() -> Vec<CgroupController> {
    let controllers_v2 = read_or_empty("/sys/fs/cgroup/cgroup.controllers");
    check_cgroups(&read_or_empty("/proc/cgroups"), &controllers_v2)
}

/// Finds the controllers that are enabled neither in cgroup v1 (`/proc/cgroups`) nor in v2.
fn check_cgroups(proc_cgroups: &str, controllers_v2: &str) -> Vec<CgroupController> {
    let is_enabled = |name: &str| {
        let in_v1 = proc_cgroups.lines().any(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            // The columns are name, hierarchy, number of cgroups, and enabled.
            matches!(words[..], [listed, _, _, "1"] if listed == name)
        });
        in_v1 || controllers_v2.split_whitespace().any(|listed| listed == name)
    };
    CgroupController::ALL.into_iter().filter(|controller| !is_enabled(controller.name())).collect()
}

fn disabled_controller(controller: CgroupController) -> Finding {
    let name = controller.name();
    Finding::error(
        Check::Cgroups,
        format!(
            "the {name} controller is disabled: services with a {name} limit do not start on this \
             node"
        ),
        format!(
            "add `cgroup_enable={name}` to the kernel command line (on a Raspberry Pi, in \
             /boot/firmware/cmdline.txt) and reboot"
        ),
    )
}

/// The parameters are the contents of the kernel's files with these names.
fn check_apparmor(enabled: &str, profiles: &str) -> Option<Finding> {
    let mut names = profiles.lines().filter_map(|line| line.split(' ').next());
    // Without permission to read the profiles, the list is empty and proves nothing.
    let is_missing = !profiles.is_empty() && !names.any(|name| name == APPARMOR_PROFILE);
    (enabled.trim() == "Y" && is_missing).then(|| {
        Finding::warning(
            Check::Apparmor,
            "the AppArmor profile of containers is not loaded: they run without one",
            format!("run `apparmor_parser -r /etc/apparmor.d/{APPARMOR_PROFILE}`"),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_kernels_are_reported() {
        // `Some(true)` is a finding that is an error, and `None` is no finding.
        for (release, expected) in [
            ("5.4.0-200-generic", Some(true)),
            ("5.10.0-36-amd64", None),
            ("5.15.0-1", None),
            ("6.1.0-50-cloud-amd64", None),
            ("unknown", None),
        ] {
            let found = check_version(release).map(|finding| finding.is_error);
            assert_eq!(found, expected, "{release}");
        }
    }

    #[test]
    fn disabled_controllers_are_reported() {
        let proc_cgroups =
            "#subsys_name\thierarchy\tnum_cgroups\tenabled\ncpu\t1\t9\t1\nmemory\t0\t9\t0\n";
        let found = check_cgroups(proc_cgroups, "pids io");
        assert_eq!(found, [CgroupController::Memory]);
        let remedy = disabled_controller(found[0]).remedy;
        assert!(remedy.contains("cgroup_enable=memory"), "{remedy}");
        assert!(remedy.contains("/boot/firmware/cmdline.txt"), "{remedy}");
        assert!(check_cgroups("", "cpuset cpu io memory pids").is_empty());
    }

    #[test]
    fn missing_apparmor_profile_is_reported() {
        let loaded = "/usr/bin/man (enforce)\nswarmd-container (enforce)\n";
        for (enabled, profiles, is_reported) in [
            ("Y\n", loaded, false),
            ("Y\n", "/usr/bin/man (enforce)\n", true),
            ("N\n", "/usr/bin/man (enforce)\n", false),
            ("Y\n", "", false),
        ] {
            assert_eq!(check_apparmor(enabled, profiles).is_some(), is_reported, "{profiles}");
        }
    }

    #[test]
    fn only_present_modules_are_found() {
        let modules = Modules::read(&rustix::system::uname().release().to_string_lossy());
        assert!(!modules.has("no_such_module", "no_such_function"));
        assert!(modules.has("proc", "proc_fill_super"));
    }
}
