//! The disk of virtual machines: a Debian system in which the swarm package is installed.
//!
//! Everything consists of Debian packages. The results are kept and used again until an input changes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};
use test_machine::run;

/// A Debian release on which machines run.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    pub name: &'static str,
    /// The release that contains its kernel.
    kernel: &'static str,
}

/// Debian 12, 11 and 13, with systemd 252, 247 and 257.
pub const RELEASES: [Release; 3] = [
    Release {
        name: "bookworm",
        kernel: "bookworm",
    },
    // Its own kernel is too old for containers.
    Release {
        name: "bullseye",
        kernel: "bookworm",
    },
    // With the newest kernel that Debian has packaged for it.
    Release {
        name: "trixie",
        kernel: "trixie-backports",
    },
];

/// Packages of the emulator. They are only unpacked, so that this host does not change.
const EMULATOR: &str = "qemu-system-x86,qemu-utils";

/// Packages of the machines. The smallest initial RAM disk makes them boot faster.
const PACKAGES: &str = "tiny-initramfs,systemd-sysv,udev,kmod,iproute2,nftables,procps,apparmor,\
                        ca-certificates,openssh-server,qemu-guest-agent,busybox-static,curl,sudo";

const KERNEL_PACKAGE: &str = "linux-image-cloud-amd64";

/// Runs before the kernel is installed.
const PREPARE: &str = include_str!("prepare.sh");

/// Runs after all packages are installed.
const CUSTOMIZE: &str = include_str!("customize.sh");

/// Adds a user, DHCP and a trusted certificate to a system without swarm.
const FRESH: &str = include_str!("fresh.sh");

/// The files that [`FRESH`] leaves for the host.
const SECRETS: [&str; 3] = ["ssh.key", "server.key", "server.crt"];

/// Size of the disk. The file is sparse.
const DISK_SIZE: &str = "4G";

/// The files that QEMU needs to start a machine.
#[derive(Clone, Debug)]
pub struct System {
    emulator: PathBuf,
    /// Contains the disk, the kernel and the initial RAM disk.
    dir: PathBuf,
}

/// Downloaded Debian packages: the emulator and a system without swarm.
pub struct Base {
    release: Release,
    emulator: PathBuf,
    archive: PathBuf,
}

impl Base {
    /// Creates the files in `dir` unless they exist.
    pub fn create(dir: &Path, release: Release) -> Result<Self> {
        let emulator = keep(dir, "emulator", &[EMULATOR.as_bytes()], |to| {
            eprintln!("Unpacking QEMU");
            let mut unpack = Command::new("mmdebstrap");
            unpack.args([
                "--quiet",
                "--variant=extract",
                "--include",
                EMULATOR,
                RELEASES[0].name,
            ]);
            run(unpack.arg(to)).map(drop)
        })?;
        let Release { name, kernel } = release;
        let packages = format!("{PACKAGES},{KERNEL_PACKAGE}/{kernel}");
        let inputs = [&packages, PREPARE, CUSTOMIZE].map(str::as_bytes);
        let archive = keep(dir, &format!("{name}.tar"), &inputs, |to| {
            eprintln!("Creating a Debian system for virtual machines: about a minute");
            let mut create = Command::new("mmdebstrap");
            create
                .args(["--quiet", "--variant=essential", "--format=tar"])
                // Otherwise, dpkg waits for the disk after each file.
                .arg("--dpkgopt=force-unsafe-io")
                .args(["--aptopt=APT::Install-Recommends \"false\""])
                .args(
                    ["doc", "man", "locale"]
                        .map(|dir| format!("--dpkgopt=path-exclude=/usr/share/{dir}/*")),
                )
                .arg(hook("essential", PREPARE))
                .arg(hook("customize", CUSTOMIZE))
                .args(["--include", &packages]);
            if kernel != name {
                // Only the kernel comes from the other release.
                create
                    .arg(format!(
                        "--aptopt=APT::Default-Release \"/^{name}(-security|-updates)?$/\""
                    ))
                    .arg(format!(
                        "--setup-hook=echo 'deb http://deb.debian.org/debian {kernel} main' \
                         > \"$1/etc/apt/sources.list.d/kernel.list\""
                    ));
            }
            run(create.arg(name).arg(to)).map(drop)
        })?;
        Ok(Self {
            release,
            emulator,
            archive,
        })
    }

    /// Installs the swarm package and copies `files` to `/root`.
    pub fn install(&self, package: &Path, files: &[PathBuf], options: &str) -> Result<System> {
        let files = [files, &[package.to_owned()]].concat();
        self.system("system", &files, options, |root| {
            eprintln!("Installing swarm on the disk of the virtual machines");
            let package = Path::new("/root").join(package.file_name().context("a file name")?);
            run(Command::new("chroot")
                .arg(root)
                .args(["dpkg", "--install"])
                .arg(package))?;
            let settings = format!("SWARMD_OPTIONS=\"{options}\"\n");
            Ok(fs::write(root.join("etc/default/swarmd"), settings)?)
        })
    }

    /// A system without swarm, as a cloud or a Vagrant box provides it. Copies `files` to `/root`.
    pub fn fresh(&self, files: &[PathBuf]) -> Result<System> {
        self.system("fresh", files, FRESH, |root| {
            run(Command::new("chroot").arg(root).args(["sh", "-euc", FRESH]))?;
            for name in SECRETS {
                fs::rename(root.join("tmp").join(name), root.with_file_name(name))?;
            }
            Ok(())
        })
    }

    /// Creates a disk with `files` in `/root`. The result of `change` depends on them and on `settings`.
    fn system(
        &self,
        name: &str,
        files: &[PathBuf],
        settings: &str,
        change: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<System> {
        let mut inputs = vec![
            self.archive.as_os_str().as_encoded_bytes().to_vec(),
            settings.into(),
        ];
        for file in files {
            inputs.push(fs::read(file).with_context(|| file.display().to_string())?);
        }
        let parent = self
            .archive
            .parent()
            .context("the archive has a directory")?;
        let name = format!("{}-{name}", self.release.name);
        let dir = keep(parent, &name, &inputs, |dir| {
            let root = dir.join("root");
            fs::create_dir_all(&root)?;
            run(Command::new("tar")
                .arg("-xf")
                .arg(&self.archive)
                .arg("-C")
                .arg(&root))?;
            run(Command::new("cp").args(files).arg(root.join("root")))?;
            change(&root)?;
            for name in [KERNEL, INITRD] {
                // Links to the files of the installed kernel.
                fs::copy(root.join(name), dir.join(name))?;
            }
            let mut format = Command::new("mkfs.ext4");
            run(format
                .args(["-q", "-d"])
                .arg(&root)
                .arg(dir.join(DISK))
                .arg(DISK_SIZE))?;
            Ok(fs::remove_dir_all(root)?)
        })?;
        Ok(System {
            emulator: self.emulator.clone(),
            dir,
        })
    }
}

/// Library directories of the emulator.
const LIBRARIES: [&str; 3] = [
    "lib/x86_64-linux-gnu",
    "usr/lib/x86_64-linux-gnu",
    "usr/lib/x86_64-linux-gnu/pulseaudio",
];

const DISK: &str = "disk.img";
const KERNEL: &str = "vmlinuz";
const INITRD: &str = "initrd.img";

impl System {
    /// Contains the disk. That of [`Base::fresh`] also has `ssh.key` for the user `vagrant`, and
    /// `server.key` and `server.crt`, which the machines trust for the address of the hub.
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
        let path = |path: &str| self.emulator.join(path);
        let libraries = LIBRARIES.map(|dir| path(dir).display().to_string());
        let mut command = Command::new(path("lib64/ld-linux-x86-64.so.2"));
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

/// Creates a file or directory from these inputs unless it exists. Removes the one from other inputs.
pub(super) fn keep(
    dir: &Path,
    name: &str,
    inputs: &[impl AsRef<[u8]>],
    create: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let mut hash = Sha256::new();
    for input in inputs {
        hash.update(Sha256::digest(input));
    }
    let key: String = hash.finalize()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let path = dir.join(format!("{key}-{name}"));
    if path.exists() {
        return Ok(path);
    }
    fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
    for entry in fs::read_dir(dir)? {
        let old = entry?;
        if old
            .file_name()
            .to_string_lossy()
            .ends_with(&format!("-{name}"))
        {
            run(Command::new("rm").arg("-rf").arg(old.path()))?;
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
