//! The disks of virtual machines, made of Debian packages and cached until an input changes.
//!
//! A [`Base`] is an archive of a Debian system, and a [`System`] a bootable disk made from one. A
//! [`Server`] describes a system that imitates a kind of real server.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};
use test_machine::network::{HUB, Subnet};
use test_machine::run;

/// A Debian release on which machines run.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub name: &'static str,
    /// The release from which the kernel comes.
    kernel_release: &'static str,
}

pub(super) const DEBIAN_12: Release = Release { name: "bookworm", kernel_release: "bookworm" };

/// Debian 12, 11 and 13, with systemd 252, 247 and 257.
pub const RELEASES: [Release; 3] = [
    DEBIAN_12,
    // Tests an old systemd on a newer kernel. `tests/vm/src/hosts` covers the kernel of bullseye.
    Release { name: "bullseye", kernel_release: "bookworm" },
    // With the newest kernel that Debian has packaged for it.
    Release { name: "trixie", kernel_release: "trixie-backports" },
];

/// The kind of server that a machine imitates. Swarm is not installed on it.
pub enum Server {
    /// An x86-64 machine with the kernel of its release.
    Debian {
        release: &'static str,
        /// Separated by commas, in addition to those of all machines.
        packages: &'static str,
        /// A script that configures the system, with the variables `ADDRESS`, `GATEWAY` and `DNS`.
        setup: &'static str,
    },
    /// Debian 13 with the processor and the 16K pages of a Raspberry Pi 5.
    Arm,
}

/// Packages of the emulator. They are only unpacked, so that this host does not change.
const EMULATOR_PACKAGES: &str = "qemu-system-x86,qemu-system-arm,qemu-utils,kmod";

/// Packages of the machines. The smallest initial RAM disk makes them boot faster.
const PACKAGES: &str = "tiny-initramfs,systemd-sysv,udev,kmod,iproute2,nftables,procps,apparmor,\
                        ca-certificates,openssh-server,qemu-guest-agent,busybox-static,curl,sudo";

const KERNEL_PACKAGE: &str = "linux-image-cloud-amd64";

/// Packages of the Arm machine. They are only unpacked, because emulating their scripts takes
/// minutes.
const ARM_PACKAGES: &str = "mawk,systemd-sysv,udev,kmod,iproute2,procps,qemu-guest-agent,\
                            busybox-static,curl,openssh-server,sudo,linux-image-arm64-16k";

/// Does the work of the installation scripts of [`ARM_PACKAGES`], which do not run. Its arguments
/// are the emulator's directory and the address of the DNS server.
const ARM_SCRIPT: &str = include_str!("arm.sh");

/// Runs before the kernel is installed.
const PREPARE_SCRIPT: &str = include_str!("prepare.sh");

/// Runs after all packages are installed.
const CUSTOMIZE_SCRIPT: &str = include_str!("customize.sh");

/// Adds a user, DHCP and a trusted certificate to a system without swarm, for [`Base::fresh`].
const FRESH_SCRIPT: &str = include_str!("fresh.sh");

/// The files that [`FRESH_SCRIPT`] writes to `/tmp`. They are moved out of the disk, for the tests.
const SECRETS: [&str; 3] = ["ssh.key", "server.key", "server.crt"];

/// Size of the disk. The file is sparse.
const DISK_SIZE: &str = "4G";

const DISK: &str = "disk.img";
const KERNEL: &str = "vmlinuz";
const INITRD: &str = "initrd.img";

/// Library directories of the emulator.
const LIBRARIES: [&str; 2] = ["usr/lib/x86_64-linux-gnu", "usr/lib/x86_64-linux-gnu/pulseaudio"];

const CACHE_KEY_BYTES: usize = 8;

/// The files that QEMU needs to start a machine.
#[derive(Clone, Debug)]
pub struct System {
    emulator: PathBuf,
    /// Contains the disk, the kernel and the initial RAM disk.
    dir: PathBuf,
    pub(super) is_arm: bool,
}

/// Downloaded Debian packages: the emulator and a system without swarm.
pub struct Base {
    /// Distinguishes its files in the cache from those of other bases.
    label: &'static str,
    emulator: PathBuf,
    /// A tar file of the root file system.
    archive: PathBuf,
}

impl Base {
    /// Creates the files in `dir` unless they exist.
    pub fn create(dir: &Path, release: Release) -> Result<Self> {
        Self::with_packages(dir, release.name, release, "")
    }

    /// Like [`Self::create`], with a list of `extra` packages: separated by commas, or empty.
    pub fn with_packages(
        dir: &Path,
        label: &'static str,
        release: Release,
        extra: &str,
    ) -> Result<Self> {
        let Release { name, kernel_release } = release;
        let packages = format!("{PACKAGES},{KERNEL_PACKAGE}/{kernel_release},{extra}");
        let inputs = [name, &packages, PREPARE_SCRIPT, CUSTOMIZE_SCRIPT].map(str::as_bytes);
        let archive = create_cached(dir, &format!("{label}.tar"), &inputs, |output| {
            eprintln!("Creating the Debian system {label} for virtual machines: about a minute");
            let mut mmdebstrap = Command::new("mmdebstrap");
            mmdebstrap
                .args(["--quiet", "--variant=essential", "--format=tar"])
                // Otherwise, dpkg waits for the disk after each file.
                .arg("--dpkgopt=force-unsafe-io")
                .arg("--aptopt=APT::Install-Recommends \"false\"")
                .args(
                    ["doc", "man", "locale"]
                        .map(|unused| format!("--dpkgopt=path-exclude=/usr/share/{unused}/*")),
                )
                .arg(hook("essential", PREPARE_SCRIPT))
                .arg(hook("customize", CUSTOMIZE_SCRIPT))
                .args(["--include", &packages]);
            if kernel_release != name {
                // Adds the other release as a source, but keeps it from providing other packages.
                mmdebstrap
                    .arg(format!(
                        "--aptopt=APT::Default-Release \"/^{name}(-security|-updates)?$/\""
                    ))
                    .arg(format!(
                        "--setup-hook=echo 'deb http://deb.debian.org/debian {kernel_release} main' \
                         > \"$1/etc/apt/sources.list.d/kernel.list\""
                    ));
            }
            run(mmdebstrap.arg(name).arg(output)).map(drop)
        })?;
        Ok(Self { label, emulator: unpack_emulator(dir)?, archive })
    }

    /// Installs the swarm package with these daemon `options`, and copies `files` to `/root`.
    pub fn install(&self, package: &Path, files: &[PathBuf], options: &str) -> Result<System> {
        let with_package = [files, &[package.to_owned()]].concat();
        self.create_disk("system", &with_package, options, |root| {
            eprintln!("Installing swarm on the disk of the virtual machines");
            let copy = Path::new("/root").join(package.file_name().context("a file name")?);
            run(Command::new("chroot").arg(root).args(["dpkg", "--install"]).arg(copy))?;
            let settings = format!("SWARMD_OPTIONS=\"{options}\"\n");
            Ok(fs::write(root.join("etc/default/swarmd"), settings)?)
        })
    }

    /// A system without swarm, with the files of a tar archive.
    pub fn with_archive(&self, archive: &Path) -> Result<System> {
        self.create_disk("files", &[archive.to_owned()], "", |root| {
            let copy = root.join("root").join(archive.file_name().context("a file name")?);
            let mut unpack = Command::new("tar");
            run(unpack.args(["--keep-directory-symlink", "-xf"]).arg(&copy).arg("-C").arg(root))?;
            Ok(fs::remove_file(copy)?)
        })
    }

    /// A system without swarm, as a cloud or a Vagrant box provides it. Copies `files` to `/root`.
    pub fn fresh(&self, files: &[PathBuf]) -> Result<System> {
        self.create_disk("fresh", files, FRESH_SCRIPT, |root| {
            run(Command::new("chroot").arg(root).args(["sh", "-euc", FRESH_SCRIPT]))?;
            for name in SECRETS {
                fs::rename(root.join("tmp").join(name), root.with_file_name(name))?;
            }
            Ok(())
        })
    }

    /// Creates a disk with `files` in `/root`, after `change` has modified its root directory. The
    /// disk is cached, so `settings` must contain every other input of `change`.
    fn create_disk(
        &self,
        name: &str,
        files: &[PathBuf],
        settings: &str,
        change: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<System> {
        let mut inputs =
            vec![self.archive.as_os_str().as_encoded_bytes().to_vec(), settings.into()];
        for file in files {
            inputs.push(fs::read(file).with_context(|| file.display().to_string())?);
        }
        let parent = self.archive.parent().context("the archive has a directory")?;
        let cache_name = format!("{}-{name}", self.label);
        let dir = create_cached(parent, &cache_name, &inputs, |output| {
            let rootfs = output.join("root");
            fs::create_dir_all(&rootfs)?;
            run(Command::new("tar").arg("-xf").arg(&self.archive).arg("-C").arg(&rootfs))?;
            for file in files {
                run(Command::new("cp").arg(file).arg(rootfs.join("root")))?;
            }
            change(&rootfs)?;
            for link in [KERNEL, INITRD] {
                // In the root directory, these names are symbolic links to the installed kernel.
                fs::copy(rootfs.join(link), output.join(link))?;
            }
            let mut mkfs = Command::new("mkfs.ext4");
            run(mkfs.args(["-q", "-d"]).arg(&rootfs).arg(output.join(DISK)).arg(DISK_SIZE))?;
            Ok(fs::remove_dir_all(rootfs)?)
        })?;
        Ok(System { emulator: self.emulator.clone(), dir, is_arm: false })
    }
}

impl System {
    /// Creates a server's disk in `dir` unless it exists. `number` selects the machine's address.
    pub fn of_server(dir: &Path, name: &'static str, server: &Server, number: u8) -> Result<Self> {
        let &Server::Debian { release, packages, setup } = server else {
            return Self::of_arm_server(dir, name);
        };
        let release = Release { name: release, kernel_release: release };
        // The gateway is the hub, the host side of the network. Without `/etc/hostname`, the
        // machine has the name from its kernel options.
        let script = format!(
            "ADDRESS={} GATEWAY={} DNS={}
            rm -f /etc/hostname
            [ -L /etc/resolv.conf ] || echo \"nameserver $DNS\" > /etc/resolv.conf
            {setup}",
            Subnet::NODES.address(number),
            Subnet::NODES.address(HUB),
            Subnet::dns_server(),
        );
        let base = Base::with_packages(dir, name, release, packages)?;
        base.create_disk("server", &[], &script, |root| {
            run(Command::new("chroot").arg(root).args(["sh", "-euc", &script])).map(drop)
        })
    }

    fn of_arm_server(dir: &Path, name: &'static str) -> Result<Self> {
        let archive = create_cached(dir, &format!("{name}.tar"), &[ARM_PACKAGES], |output| {
            eprintln!("Unpacking a Debian system for Arm");
            let mut unpack = Command::new("mmdebstrap");
            unpack.args(["--quiet", "--variant=extract", "--format=tar", "--arch=arm64"]);
            unpack.args(["--skip=check/qemu", "--include=?essential"]);
            run(unpack.args(["--include", ARM_PACKAGES, "trixie"]).arg(output)).map(drop)
        })?;
        let base = Base { label: name, emulator: unpack_emulator(dir)?, archive };
        let system = base.create_disk("server", &[], ARM_SCRIPT, |root| {
            let mut configure = Command::new("sh");
            configure.args(["-euc", ARM_SCRIPT, "arm.sh"]).arg(&base.emulator);
            run(configure.arg(Subnet::dns_server().to_string()).current_dir(root)).map(drop)
        })?;
        Ok(Self { is_arm: true, ..system })
    }

    /// The directory with the disk. After [`Base::fresh`], it also has `ssh.key` for the user
    /// `vagrant`, and `server.key` and `server.crt`, which the machines trust for the address of
    /// this host. For [`Server::Arm`], it also has a `busybox` for that processor.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub(super) fn disk(&self) -> PathBuf {
        self.dir.join(DISK)
    }

    pub(super) fn kernel(&self) -> PathBuf {
        self.dir.join(KERNEL)
    }

    pub(super) fn initrd(&self) -> PathBuf {
        self.dir.join(INITRD)
    }

    /// A program of the emulator. It runs with its own C library, not with that of the host.
    pub(super) fn tool(&self, name: &str) -> Command {
        let path = |relative: &str| self.emulator.join(relative);
        let libraries = LIBRARIES.map(|dir| path(dir).display().to_string());
        let mut command = Command::new(path("usr/lib64/ld-linux-x86-64.so.2"));
        command.args(["--library-path", &libraries.join(":")]);
        command.arg(path("usr/bin").join(name));
        command.env("QEMU_MODULE_DIR", path("usr/lib/x86_64-linux-gnu/qemu"));
        if name.starts_with("qemu-system") {
            command.arg("-L").arg(path("usr/share/qemu"));
            command.arg("-L").arg(path("usr/share/seabios"));
        }
        command
    }
}

/// Before QEMU 8.1, a kernel with two emulated processors can panic while it patches its own code.
fn unpack_emulator(dir: &Path) -> Result<PathBuf> {
    let [.., debian_13] = RELEASES;
    create_cached(dir, "emulator", &[EMULATOR_PACKAGES, debian_13.name], |output| {
        eprintln!("Unpacking QEMU");
        let mut unpack = Command::new("mmdebstrap");
        unpack.args(["--quiet", "--variant=extract", "--include", EMULATOR_PACKAGES]);
        run(unpack.arg(debian_13.name).arg(output)).map(drop)
    })
}

/// Returns the cached file or directory `name` in `dir`, whose cache key is a hash of `inputs`. If
/// it is missing, removes the versions with other keys and calls `create`.
pub(super) fn create_cached(
    dir: &Path,
    name: &str,
    inputs: &[impl AsRef<[u8]>],
    create: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let mut hash = Sha256::new();
    for input in inputs {
        hash.update(Sha256::digest(input));
    }
    let digest = hash.finalize();
    let key: String = digest[..CACHE_KEY_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
    let path = dir.join(format!("{key}-{name}"));
    if path.exists() {
        return Ok(path);
    }
    fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().ends_with(&format!("-{name}")) {
            run(Command::new("rm").arg("-rf").arg(entry.path()))?;
        }
    }
    let incomplete = dir.join(format!("incomplete-{name}"));
    create(&incomplete)?;
    fs::rename(incomplete, &path)?;
    Ok(path)
}

/// An option of mmdebstrap that runs a script in the new system.
fn hook(stage: &str, script: &str) -> String {
    format!("--{stage}-hook=chroot \"$1\" sh -eu << 'END'\n{script}\nEND")
}
