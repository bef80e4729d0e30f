//! The requirements of the commands: privileges, and Debian packages that are installed on demand.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::build;

pub(crate) struct Tool {
    /// A program to look up in `PATH`, a library, or the absolute path of any file of the package.
    /// Here and in `package`, `a | b` names alternatives, for names that differ between releases.
    file: &'static str,
    package: &'static str,
    /// Completes a sentence that starts with the file.
    purpose: &'static str,
}

const fn tool(file: &'static str, package: &'static str, purpose: &'static str) -> Tool {
    Tool { file, package, purpose }
}

impl Tool {
    /// The path of the installed file.
    pub(crate) fn path(&self) -> Result<PathBuf> {
        let Self { file, package, purpose } = self;
        find(file).with_context(|| format!("install the package {package}: {file} {purpose}"))
    }
}

const IP: Tool = tool("ip", "iproute2", "creates the network namespaces of the nodes");
const BUSYBOX: Tool = tool("busybox", "busybox-static", "runs in the containers of the tests");
const CRUN: Tool = tool("crun", "crun", "is compared with the container runtime");
/// Debian has these keys by default, but Ubuntu does not.
const DEBIAN_KEYS: Tool = tool(
    "/usr/share/keyrings/debian-archive-keyring.gpg",
    "debian-archive-keyring",
    "verifies Docker's programs from Debian unstable",
);
const OPENSSL: Tool = tool("openssl", "openssl", "creates and verifies certificates");
const CURL: Tool = tool("curl", "curl", "requests pages and metrics");
const PEBBLE: Tool = tool("pebble", "pebble", "issues the certificates of routes");
const CHROMIUM: Tool = tool("chromedriver", "chromium-driver", "opens pages in a browser");
const NFT: Tool = tool("nft", "nftables", "lists and changes firewall rules in tests");
const IPTABLES: Tool = tool("iptables", "iptables", "is the firewall of nodes in tests");
const SSHD: Tool = tool("sshd", "openssh-server", "connects swarmctl to another machine");
const MKFS: Tool = tool("mkfs.ext4", "e2fsprogs", "creates disks that tests fill");
const XFS: Tool = tool("mkfs.xfs", "xfsprogs", "creates disks on which backups clone files");
const BTRFS: Tool = tool("mkfs.btrfs", "btrfs-progs", "creates disks on which backups clone files");
const MMDEBSTRAP: Tool =
    tool("mmdebstrap", "mmdebstrap", "creates the Debian systems on which tests install swarm");
const OBJCOPY: Tool = tool("objcopy", "binutils", "separates debug information from programs");
const DPKG: Tool = tool("dpkg-deb", "dpkg", "builds the Debian package");
const LINTIAN: Tool = tool("lintian", "lintian", "checks the Debian package");
const RPM: Tool = tool("rpmbuild", "rpm", "builds the RPM package");
const AARCH64_GCC: Tool =
    tool("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu", "links programs for ARM");
const AARCH64_LIBC: Tool = tool(
    "/usr/aarch64-linux-gnu/lib/libc.a",
    "libc6-dev-arm64-cross",
    "is the C library of these programs",
);

/// The tools of `cargo xtask demo`.
pub(crate) const DEMO: &[Tool] = &[IP];

/// The tools of `cargo xtask demo --shell`.
pub(crate) const PLAYGROUND: &[Tool] = &[IP, BUSYBOX, CURL, DEBIAN_KEYS, OPENSSL, PEBBLE, SSHD];

/// The tools with which `cargo xtask recording` takes pictures in the playground.
pub(crate) const RECORDING: &[Tool] = &[CHROMIUM];

/// The tools of `cargo xtask bench`.
pub(crate) const BENCH: &[Tool] = &[
    IP,
    BUSYBOX,
    CRUN,
    DEBIAN_KEYS,
    CURL,
    CHROMIUM,
    OPENSSL,
    NFT,
    OBJCOPY,
    SSHD,
    XFS,
    BTRFS,
    tool("wrk", "wrk", "loads proxies with HTTP/1.1"),
    tool("h2load", "nghttp2-client", "loads proxies with HTTP/2"),
    tool("wg", "wireguard-tools", "configures wireguard-go, with which a mesh is compared"),
];

/// The tools of `cargo xtask record`, which records the behavior of Docker.
pub(crate) const RECORD: &[Tool] = &[IP, BUSYBOX, DEBIAN_KEYS];

/// The tools of `cargo xtask chaos`.
pub(crate) const CHAOS: &[Tool] = &[IP, NFT, IPTABLES, MKFS, OPENSSL, CURL, PEBBLE];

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
    tool("runc", "runc", "is compared with the container runtime"),
    OPENSSL,
    PEBBLE,
    CHROMIUM,
    tool("certutil", "libnss3-tools", "makes the browser trust pebble"),
    tool("dig", "bind9-dnsutils", "queries the DNS server"),
    tool("tshark", "tshark", "decodes captured packets"),
    tool("skopeo", "skopeo", "exchanges images with the swarm"),
    tool("shellcheck", "shellcheck", "checks shell scripts"),
    SSHD,
    CURL,
    tool("sudo", "sudo", "lets a user other than root reach and add machines"),
    tool("script", "bsdutils", "runs commands in a terminal"),
    MKFS,
    XFS,
    BTRFS,
];

/// The additional tools of `cargo xtask test --all`.
pub(crate) const SLOW_TEST: &[Tool] = &[
    tool("mkfs.btrfs", "btrfs-progs", "creates a disk for the state of a node"),
    tool("mkfs.xfs", "xfsprogs", "creates a disk for the state of a node"),
    MMDEBSTRAP,
    OBJCOPY,
    RPM,
    LINTIAN,
    tool("restic", "restic", "reads a backup without swarmctl"),
    tool("jq", "jq", "reads the answers of real applications"),
    tool("libgtk-3.so.0", "libgtk-3-0t64 | libgtk-3-0", FOR_FIREFOX),
    tool("libasound.so.2", "libasound2t64 | libasound2", FOR_FIREFOX),
    tool("libX11-xcb.so.1", "libx11-xcb1", FOR_FIREFOX),
    tool("wireguard-go", "wireguard-go", "is the VPN between nodes in a test"),
    tool("wg", "wireguard-tools", "configures that VPN"),
    tool("ruby", "ruby", "reads the template for Lima"),
    tool("cloud-init", "cloud-init", "validates user data"),
];

const FOR_FIREFOX: &str = "is a library of Firefox, which comes from conda-forge";

/// The tools of `cargo xtask dist --archive`.
pub(crate) const DIST_ARCHIVE: &[Tool] = &[OBJCOPY];

/// The additional tools of `cargo xtask release`.
pub(crate) const RELEASE: &[Tool] = &[OPENSSL];

/// The tools of `cargo xtask dist`.
pub(crate) const DIST: &[Tool] = &[OBJCOPY, DPKG, RPM];

/// The tools with which `cargo xtask dist` checks its packages, if they can be installed.
pub(crate) const DIST_CHECK: &[Tool] = &[LINTIAN];

/// The tools that compile C for ARM on machines of another architecture.
pub(crate) const ARM_C_COMPILER: &[Tool] = &[AARCH64_GCC, AARCH64_LIBC];

/// The tools of `cargo xtask dist aarch64` on x86-64.
pub(crate) const ARM_DIST: &[Tool] = &[AARCH64_GCC, AARCH64_LIBC, ARM_EMULATOR];

/// The tools of `cargo xtask dist x86_64` on ARM.
pub(crate) const X86_DIST: &[Tool] = &[
    tool("x86_64-linux-gnu-gcc", "gcc-x86-64-linux-gnu", "links programs for x86-64"),
    tool("/usr/x86_64-linux-gnu/lib/libc.a", "libc6-dev-amd64-cross", "is their C library"),
    X86_EMULATOR,
];

// Ubuntu 26.04 no longer has the package qemu-user-static, but all releases have qemu-user.
pub(crate) const ARM_EMULATOR: Tool =
    tool("qemu-aarch64 | qemu-aarch64-static", "qemu-user", EMULATES);
pub(crate) const X86_EMULATOR: Tool =
    tool("qemu-x86_64 | qemu-x86_64-static", "qemu-user", EMULATES);
const EMULATES: &str = "runs these programs to read their version and help";

/// Installs the missing tools if possible. Tests that need a missing tool are skipped.
pub(crate) fn install(tools: &[Tool]) {
    let missing: Vec<&Tool> = tools.iter().filter(|needed| !is_installed(needed.file)).collect();
    if missing.is_empty() {
        return;
    }
    let packages: Vec<&str> = missing.iter().map(|needed| needed.package).collect();
    eprintln!("Installing Debian packages:");
    for Tool { file, package, purpose } in &missing {
        eprintln!("    {package}: {file} {purpose}");
    }
    if !is_root() || !is_installed("apt-get") {
        eprintln!("skipped: installing packages needs root and apt-get");
        return;
    }
    let apt = |args: &[&str]| build::run(apt_get().args(args).stdout(Stdio::null())).is_ok();
    let try_install =
        |names: &[&str]| apt(&[&["satisfy", "-y", "--no-install-recommends"], names].concat());
    if try_install(&packages) {
        return;
    }
    // The package lists of this machine may be outdated.
    if apt(&["update"]) && try_install(&packages) {
        return;
    }
    // Tries each package alone, so that one failure does not keep the others from being installed.
    // Ubuntu's Chromium, for example, fails without snapd.
    for package in packages {
        if !try_install(&[package]) {
            eprintln!("apt-get failed to install {package}");
        }
    }
}

/// Like [`install`], but fails if a tool is still missing.
pub(crate) fn require(tools: &[Tool]) -> Result<()> {
    install(tools);
    tools.iter().try_for_each(|needed| needed.path().map(drop))
}

/// An `apt-get` that asks no questions, and waits for the locks of apt and dpkg.
pub(crate) fn apt_get() -> Command {
    let mut command = Command::new("sh");
    command.arg(build::root().join("deploy/apt-get.sh"));
    command
}

/// The package of the first tool that is not installed.
pub(crate) fn first_missing(tools: &[Tool]) -> Option<&'static str> {
    let missing = tools.iter().find(|needed| !is_installed(needed.file))?;
    Some(missing.package)
}

/// Fails unless the user is root and can create mount and network namespaces.
pub(crate) fn require_root(command: &str) -> Result<()> {
    require_mount_namespaces()?;
    ensure!(is_root(), "cargo xtask {command} must run as root: it creates network namespaces");
    Ok(())
}

/// Fails in a chroot in which no mount namespaces can be created.
pub(crate) fn require_mount_namespaces() -> Result<()> {
    let Ok(mounts) = std::fs::read_to_string("/proc/self/mountinfo") else {
        bail!("/proc is not mounted: run `mount -t proc proc /proc` first");
    };
    ensure!(
        is_root_mounted(&mounts),
        "/ is not a mount point, so no mount namespaces can be created: before `chroot DIR`, run \
         `mount --rbind DIR DIR`"
    );
    Ok(())
}

/// Whether `/` is a mount point, according to the content of `/proc/self/mountinfo`.
fn is_root_mounted(mounts: &str) -> bool {
    const MOUNT_POINT_FIELD: usize = 4;
    mounts.lines().any(|line| line.split(' ').nth(MOUNT_POINT_FIELD) == Some("/"))
}

pub(crate) fn is_root() -> bool {
    // The owner of this directory is the effective user.
    std::fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0)
}

fn is_installed(file: &str) -> bool {
    find(file).is_some()
}

fn find(alternatives: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let libraries = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    // Root's PATH may lack the system directories. `join` leaves an absolute `file` unchanged.
    let dirs =
        std::env::split_paths(&path).chain(["/usr/sbin", "/sbin", &libraries].map(PathBuf::from));
    dirs.flat_map(|dir| alternatives.split(" | ").map(move |file| dir.join(file)))
        .find(|candidate| candidate.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tool_is_found_under_either_name_or_names_its_package() {
        for names in ["sh | absent", "absent | sh"] {
            assert!(tool(names, "dash", "").path().unwrap().ends_with("sh"), "{names}");
        }
        let error = tool("absent", "its-package", "is needed").path().unwrap_err();
        assert_eq!(error.to_string(), "install the package its-package: absent is needed");
    }

    #[test]
    fn chroot_without_mount_is_detected() {
        let root = "21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n";
        let proc = "22 21 0:5 / /proc rw,nosuid - proc proc rw\n";
        assert!(is_root_mounted(&format!("{root}{proc}")));
        assert!(!is_root_mounted(proc));
    }
}
