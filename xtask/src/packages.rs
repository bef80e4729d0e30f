//! Debian packages that the commands need beyond cargo, installed on demand.

use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

use anyhow::{Result, bail};

/// A program, the package that contains it, and its purpose.
pub(crate) struct Tool {
    /// A name to look up in `PATH`, or the absolute path of any file of the package.
    program: &'static str,
    package: &'static str,
    purpose: &'static str,
}

const IP: Tool = Tool {
    program: "ip",
    package: "iproute2",
    purpose: "creates the network namespaces of the nodes",
};

/// The tools of `cargo xtask demo`.
pub(crate) const DEMO: &[Tool] = &[IP];

const BUSYBOX: Tool = Tool {
    program: "busybox",
    package: "busybox-static",
    purpose: "runs in the containers of the tests",
};

const CRUN: Tool =
    Tool { program: "crun", package: "crun", purpose: "is compared with the container runtime" };

/// Debian has these keys by default, but Ubuntu does not.
const DEBIAN_KEYS: Tool = Tool {
    program: "/usr/share/keyrings/debian-archive-keyring.gpg",
    package: "debian-archive-keyring",
    purpose: "verifies Docker's programs from Debian unstable",
};

const OPENSSL: Tool =
    Tool { program: "openssl", package: "openssl", purpose: "creates and verifies certificates" };

const CURL: Tool = Tool { program: "curl", package: "curl", purpose: "requests pages and metrics" };

const PEBBLE: Tool =
    Tool { program: "pebble", package: "pebble", purpose: "issues the certificates of routes" };

const CHROMIUM: Tool = Tool {
    program: "chromedriver",
    package: "chromium-driver",
    purpose: "opens pages in a browser",
};

/// The tools of `cargo xtask recording`.
pub(crate) const RECORDING: &[Tool] = &[IP, CURL, CHROMIUM];

/// The tools of `cargo xtask bench`.
pub(crate) const BENCH: &[Tool] = &[
    IP,
    BUSYBOX,
    CRUN,
    DEBIAN_KEYS,
    CURL,
    CHROMIUM,
    OPENSSL,
    Tool { program: "wrk", package: "wrk", purpose: "loads proxies with HTTP/1.1" },
    Tool { program: "h2load", package: "nghttp2-client", purpose: "loads proxies with HTTP/2" },
];

/// The tools of `cargo xtask record`.
pub(crate) const RECORD: &[Tool] = &[IP, BUSYBOX, DEBIAN_KEYS];

const NFT: Tool = Tool {
    program: "nft",
    package: "nftables",
    purpose: "lists and changes firewall rules in tests",
};

const IPTABLES: Tool =
    Tool { program: "iptables", package: "iptables", purpose: "is the firewall of nodes in tests" };

const MKFS: Tool =
    Tool { program: "mkfs.ext4", package: "e2fsprogs", purpose: "creates disks that tests fill" };

/// The tools of `cargo xtask chaos`.
pub(crate) const CHAOS: &[Tool] = &[IP, NFT, IPTABLES, MKFS, OPENSSL, CURL, PEBBLE];

const MMDEBSTRAP: Tool = Tool {
    program: "mmdebstrap",
    package: "mmdebstrap",
    purpose: "creates the Debian systems on which tests install swarm",
};

const OBJCOPY: Tool = Tool {
    program: "objcopy",
    package: "binutils",
    purpose: "separates debug information from programs",
};

const DPKG: Tool =
    Tool { program: "dpkg-deb", package: "dpkg", purpose: "builds the Debian package" };

const RPM: Tool = Tool { program: "rpmbuild", package: "rpm", purpose: "builds the RPM package" };

/// The tools of `cargo xtask vm`.
pub(crate) const VM: &[Tool] = &[IP, BUSYBOX, MMDEBSTRAP, OBJCOPY, DPKG, OPENSSL, CURL];

/// The tools of `cargo xtask test`.
pub(crate) const TEST: &[Tool] = &[
    IP,
    BUSYBOX,
    DEBIAN_KEYS,
    NFT,
    IPTABLES,
    CRUN,
    Tool { program: "runc", package: "runc", purpose: "is compared with the container runtime" },
    OPENSSL,
    PEBBLE,
    CHROMIUM,
    Tool {
        program: "certutil",
        package: "libnss3-tools",
        purpose: "makes the browser trust pebble",
    },
    Tool { program: "dig", package: "bind9-dnsutils", purpose: "queries the DNS server" },
    Tool { program: "tshark", package: "tshark", purpose: "decodes captured packets" },
    Tool { program: "skopeo", package: "skopeo", purpose: "exchanges images with the swarm" },
    Tool { program: "shellcheck", package: "shellcheck", purpose: "checks shell scripts" },
    Tool {
        program: "sshd",
        package: "openssh-server",
        purpose: "connects swarmctl to another machine",
    },
    CURL,
    Tool { program: "script", package: "bsdutils", purpose: "runs commands in a terminal" },
    MKFS,
];

/// The additional tools of `cargo xtask test --all`.
pub(crate) const SLOW_TEST: &[Tool] = &[
    MMDEBSTRAP,
    OBJCOPY,
    RPM,
    Tool { program: "vagrant", package: "vagrant-libvirt", purpose: "validates the Vagrantfile" },
    Tool { program: "cloud-init", package: "cloud-init", purpose: "validates user data" },
];

/// The tools of `cargo xtask dist --archive`.
pub(crate) const ARCHIVE: &[Tool] = &[OBJCOPY];

/// The additional tools of `cargo xtask release`.
pub(crate) const RELEASE: &[Tool] = &[OPENSSL];

/// The tools of `cargo xtask dist`.
pub(crate) const DIST: &[Tool] = &[
    OBJCOPY,
    DPKG,
    RPM,
    Tool { program: "lintian", package: "lintian", purpose: "checks the Debian package" },
];

const AARCH64_GCC: Tool = Tool {
    program: "aarch64-linux-gnu-gcc",
    package: "gcc-aarch64-linux-gnu",
    purpose: "links programs for ARM",
};

const AARCH64_LIBC: Tool = Tool {
    program: "/usr/aarch64-linux-gnu/lib/libc.a",
    package: "libc6-dev-arm64-cross",
    purpose: "is the C library of these programs",
};

/// The tools that compile C for ARM on machines of another architecture.
pub(crate) const AARCH64_C: &[Tool] = &[AARCH64_GCC, AARCH64_LIBC];

/// The tools of `cargo xtask dist aarch64` on machines of another architecture.
pub(crate) const AARCH64: &[Tool] = &[
    AARCH64_GCC,
    AARCH64_LIBC,
    Tool {
        program: "qemu-aarch64-static",
        package: "qemu-user-static",
        purpose: "runs these programs to create their man pages",
    },
];

/// Installs the missing tools if possible. Tests that need a missing tool are skipped.
pub(crate) fn install(tools: &[Tool]) {
    let missing: Vec<&Tool> = tools.iter().filter(|tool| !is_installed(tool.program)).collect();
    if missing.is_empty() {
        return;
    }
    let packages: Vec<&str> = missing.iter().map(|tool| tool.package).collect();
    eprintln!("Installing Debian packages:");
    for tool in &missing {
        eprintln!("    {}: {} {}", tool.package, tool.program, tool.purpose);
    }
    if !is_root() || !is_installed("apt-get") {
        eprintln!("skipped: installing packages needs root and apt-get");
        return;
    }
    let apt = |args: &[&str]| {
        apt_get().args(args).stdout(Stdio::null()).status().is_ok_and(|status| status.success())
    };
    let install = |packages: &[&str]| {
        apt(&[&["install", "-y", "--no-install-recommends"], packages].concat())
    };
    if install(&packages) || (apt(&["update"]) && install(&packages)) {
        return;
    }
    // Tries each package alone, so that one failure does not keep the others from being installed.
    // Ubuntu's Chromium, for example, fails without snapd.
    for package in packages.into_iter().filter(|package| !install(&[package])) {
        eprintln!("apt-get failed to install {package}");
    }
}

/// An `apt-get` that asks no questions, and waits for the locks of apt and dpkg.
pub(crate) fn apt_get() -> Command {
    let mut command = Command::new("sh");
    command.arg(crate::build::root().join("deploy/apt-get.sh"));
    command
}

/// The package of the first tool that is not installed.
pub(crate) fn first_missing(tools: &[Tool]) -> Option<&'static str> {
    let missing = tools.iter().find(|tool| !is_installed(tool.program))?;
    Some(missing.package)
}

/// Fails unless the user is root, because only root can create network namespaces.
pub(crate) fn require_root(command: &str) -> Result<()> {
    require_mounts()?;
    if !is_root() {
        bail!("cargo xtask {command} must run as root: it creates network namespaces");
    }
    Ok(())
}

/// Fails in a chroot in which no mount namespaces can be created.
pub(crate) fn require_mounts() -> Result<()> {
    let Ok(mounts) = std::fs::read_to_string("/proc/self/mountinfo") else {
        bail!("/proc is not mounted: run `mount -t proc proc /proc` first");
    };
    if !has_mount(&mounts, "/") {
        bail!(
            "/ is not a mount point, so no mount namespaces can be created: before `chroot DIR`, run \
             `mount --rbind DIR DIR`"
        );
    }
    Ok(())
}

/// Whether a file system is mounted at `dir`, according to `/proc/self/mountinfo`.
fn has_mount(mounts: &str, dir: &str) -> bool {
    const MOUNT_POINT_FIELD: usize = 4;
    let mut dirs = mounts.lines().filter_map(|line| line.split(' ').nth(MOUNT_POINT_FIELD));
    dirs.any(|mounted| mounted == dir)
}

pub(crate) fn is_root() -> bool {
    // The owner of this directory is the effective user.
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Root's PATH may lack the system directories when started from a bare environment.
    let dirs = std::env::split_paths(&path).chain(["/usr/sbin".into(), "/sbin".into()]);
    dirs.into_iter().any(|dir| dir.join(program).is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chroot_without_mount_is_detected() {
        let root = "21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n";
        let proc = "22 21 0:5 / /proc rw,nosuid - proc proc rw\n";
        assert!(has_mount(&format!("{root}{proc}"), "/"));
        assert!(!has_mount(proc, "/"));
    }
}
