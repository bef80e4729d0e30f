//! Virtual machines with Debian, systemd and a real kernel. QEMU runs them, with KVM if possible.
//!
//! The caller runs in its own PID, network and mount namespaces, see [`isolate`]. When it exits,
//! the kernel removes the machines, their network and their disks, even if the caller was killed.

mod channel;
pub mod hub;
pub mod hypervisor;
pub mod system;

use std::ffi::CStr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use channel::Channel;
use rustix::mount::{MountFlags, mount};
use serde_json::json;
use system::System;
use test_machine::network::{BRIDGE, HUB, Network, Subnet};
use test_machine::{Namespace, run, wait_for};

use crate::http;

/// Timeout of starting the kernel and systemd. Emulation on a busy host takes a minute.
const BOOT_TIMEOUT: Duration = Duration::from_secs(400);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Longest interval for requesting the result of a command. Each request needs processor time of
/// the machine.
const RESULT_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// QEMU's options for the memory and the processors of a machine.
const SMALL: [&str; 4] = ["-m", "1G", "-smp", "1"];
const LARGE: [&str; 4] = ["-m", "4G", "-smp", "2"];

/// Options of the guest's kernel. `mitigations=off` saves time. With `norandmaps`, a program always
/// has the same addresses, so the emulator translates it only once. The serial getty is masked,
/// because it would wait for a device that udev does not announce.
const KERNEL_OPTIONS: &str = "root=/dev/vda rw console=ttyS0 quiet systemd.show_status=0 \
                              mitigations=off norandmaps net.ifnames=0 \
                              systemd.mask=serial-getty@ttyS0.service";

/// Restarts this program in new namespaces, unless it already runs there, and creates the network
/// of the machines and a tmpfs at `dir` for their disks.
pub fn isolate(dir: &Path) -> Result<()> {
    // After the restart, this program is PID 1 of the new PID namespace.
    if std::process::id() != 1 {
        let mut restart = Command::new("unshare");
        restart.args(["--mount", "--net", "--pid", "--fork", "--kill-child"]);
        restart.arg(std::env::current_exe()?);
        let error = restart.args(std::env::args_os().skip(1)).exec();
        return Err(error).context("failed to run unshare");
    }
    std::fs::create_dir_all(dir)?;
    mount("tmpfs", dir, "tmpfs", MountFlags::empty(), None::<&CStr>).context("tmpfs")?;
    let namespace = Namespace::open("/proc/self/ns/net")?;
    namespace.initialize()?;
    // The bridge that connects the machines stays in this namespace after the handle is dropped.
    Network::with_hub(namespace, Subnet::NODES).map(drop)
}

/// A virtual machine. Its disk keeps its content while it is off.
pub struct Machine {
    name: String,
    /// Last part of its address, starting at 1.
    number: u8,
    dir: PathBuf,
    /// Its kernel and its base disk.
    system: System,
    hardware: [&'static str; 4],
    /// `None` while the machine is off.
    emulator: Option<Emulator>,
}

/// The process of a running machine.
struct Emulator {
    process: Child,
    /// QEMU's own socket, for changes to the hardware.
    monitor: Channel,
    /// The QEMU guest agent, which runs commands in the machine.
    agent: Channel,
}

impl Machine {
    /// Creates a machine that is off, with its disk in `dir`.
    pub fn new(number: u8, system: &System, dir: &Path) -> Result<Self> {
        let name = format!("n{number}");
        let machine = Self {
            dir: dir.join(&name),
            name,
            number,
            system: system.clone(),
            hardware: SMALL,
            emulator: None,
        };
        std::fs::create_dir_all(&machine.dir)?;
        // The disk is a copy-on-write overlay of the system's disk.
        let mut create = system.tool("qemu-img");
        create.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]);
        run(create.arg(system.disk()).arg(machine.disk()))?;
        run(Command::new("ip").args(["tuntap", "add", machine.name(), "mode", "tap"]))?;
        run(Command::new("ip").args(["link", "set", machine.name(), "master", BRIDGE, "up"]))?;
        Ok(machine)
    }

    /// Gives the machine the memory and the processors for a whole lab, from its next start on.
    pub fn enlarge(&mut self) {
        self.hardware = LARGE;
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// IPv4 address.
    pub fn address(&self) -> std::net::IpAddr {
        Subnet::NODES.address(self.number).into()
    }

    fn disk(&self) -> PathBuf {
        self.dir.join("disk.qcow2")
    }

    pub fn is_on(&self) -> bool {
        self.emulator.is_some()
    }

    /// Powers on the machine without waiting until it has booted.
    pub fn power_on(&mut self) -> Result<()> {
        let process = self.emulator_command().spawn().context("failed to start QEMU")?;
        // QEMU creates its sockets shortly after its start, so errors cause another attempt.
        let open =
            |socket: &str| wait_for("QEMU", || Channel::open(&self.dir.join(socket)).map(Ok));
        let monitor = open("monitor")?;
        // QEMU accepts no other request before this one.
        monitor.request("qmp_capabilities", &json!({}), COMMAND_TIMEOUT)?;
        self.emulator = Some(Emulator { process, monitor, agent: open("agent")? });
        Ok(())
    }

    fn emulator_command(&self) -> Command {
        let Self { name, number, .. } = self;
        let socket = |file: &str| format!("{},server=on,wait=off", self.dir.join(file).display());
        // The fields of `ip` are address, NFS server, gateway, netmask, hostname, device and DHCP.
        let mut kernel_options = format!(
            "{KERNEL_OPTIONS} systemd.hostname={name} systemd.machine_id={number:032x} \
             ip={}::{}:255.255.255.0:{name}:eth0:none",
            Subnet::NODES.address(*number),
            Subnet::NODES.address(HUB),
        );
        let [program, board, accelerator, processor] = if self.system.is_arm {
            kernel_options += " console=ttyAMA0"; // The serial port of this board.
            ["qemu-system-aarch64", "virt", "tcg,thread=multi", "cortex-a76"]
        } else if has_kvm() {
            ["qemu-system-x86_64", "q35", "kvm", "host"]
        } else {
            // Westmere is an old model. Newer ones have features that slow down the emulation:
            // five-level page tables, wide vectors, and a copy instruction that works byte by byte.
            if let Some(option) = clock_option() {
                kernel_options = format!("{kernel_options} {option}");
            }
            ["qemu-system-x86_64", "q35", "tcg,thread=multi", "Westmere"]
        };
        let mut command = self.system.tool(program);
        command.args(["-nodefaults", "-display", "none", "-M", board]).args(self.hardware);
        command.args(["-accel", accelerator, "-cpu", processor]);
        command
            .arg("-kernel")
            .arg(self.system.kernel())
            .arg("-initrd")
            .arg(self.system.initrd())
            .args(["-append", &kernel_options])
            .args(["-drive", &format!("if=virtio,file={}", self.disk().display())])
            .args(["-serial", &format!("file:{}", self.console_log().display())])
            .args(["-qmp", &format!("unix:{}", socket("monitor"))])
            .args(["-device", "virtio-serial", "-chardev"])
            .arg(format!("socket,id=agent,path={}", socket("agent")))
            .args(["-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"])
            .arg("-netdev")
            .arg(format!("tap,id=net,ifname={name},script=no,downscript=no"))
            .arg("-device")
            // The machine does not boot from the network, so the card needs no `romfile`.
            .arg(format!(
                "virtio-net-pci,netdev=net,id=eth0,romfile=,mac=52:54:00:00:00:{number:02x}"
            ));
        command.stdin(Stdio::null());
        command
    }

    fn console_log(&self) -> PathBuf {
        self.dir.join("console.log")
    }

    /// Waits until the machine executes commands. An error contains the end of the kernel log.
    pub fn wait_booted(&self) -> Result<()> {
        let agent = &self.emulator()?.agent;
        agent.wait_responding(BOOT_TIMEOUT).with_context(|| {
            // The log only adds detail to the error, so a missing one counts as empty.
            let bytes = std::fs::read(self.console_log()).unwrap_or_default();
            let console = String::from_utf8_lossy(&bytes);
            let end: Vec<&str> = console.lines().rev().take(10).collect();
            format!("{} does not boot; its console, last line first: {end:#?}", self.name)
        })
    }

    /// Cuts the power. Data that the machine has not flushed to its disk is lost.
    pub fn power_off(&mut self) {
        if let Some(mut emulator) = self.emulator.take() {
            // Errors are ignored, because QEMU may have exited already.
            drop(emulator.process.kill());
            drop(emulator.process.wait());
        }
    }

    /// Reboots the machine with systemd and waits until it executes commands again.
    pub fn reboot(&self) -> Result<()> {
        let Emulator { agent, monitor, .. } = self.emulator()?;
        agent.wait_responding(BOOT_TIMEOUT)?;
        // The reboot stops the agent before it can report a result, so wait for the reset event.
        let command = json!({ "path": "/bin/systemctl", "arg": ["reboot"] });
        agent.request("guest-exec", &command, COMMAND_TIMEOUT)?;
        monitor.wait_event("RESET", BOOT_TIMEOUT)?;
        self.wait_booted()
    }

    /// Disconnects the network cable.
    pub fn unplug(&self) -> Result<()> {
        self.set_link(false)
    }

    pub fn plug(&self) -> Result<()> {
        self.set_link(true)
    }

    fn set_link(&self, is_up: bool) -> Result<()> {
        let link = json!({ "name": "eth0", "up": is_up });
        let monitor = &self.emulator()?.monitor;
        monitor.request("set_link", &link, COMMAND_TIMEOUT).map(drop)
    }

    /// Runs a shell script as root and returns its output. Fails unless the exit code is 0.
    pub fn run(&self, script: &str) -> Result<String> {
        self.run_within(script, COMMAND_TIMEOUT)
    }

    /// Like [`Self::run`] with another timeout.
    pub fn run_within(&self, script: &str, timeout: Duration) -> Result<String> {
        let agent = &self.emulator()?.agent;
        agent.wait_responding(BOOT_TIMEOUT)?;
        let command = json!({ "path": "/bin/sh", "arg": ["-c", script], "capture-output": true });
        let started = agent.request("guest-exec", &command, COMMAND_TIMEOUT)?;
        let process = json!({ "pid": started["pid"] });
        let start = Instant::now();
        let mut interval = Duration::from_millis(20);
        loop {
            let result = agent.request("guest-exec-status", &process, COMMAND_TIMEOUT)?;
            if result["exited"] == true {
                let output = channel::decode_output(&result["out-data"])?;
                if result["exitcode"] == 0 {
                    return Ok(output);
                }
                let errors = channel::decode_output(&result["err-data"])?;
                bail!("{}: {script}: {output}{}", self.name, errors.trim());
            }
            if start.elapsed() > timeout {
                bail!("{}: {script}: still running after {timeout:?}", self.name);
            }
            std::thread::sleep(interval);
            interval = (interval * 5 / 4).min(RESULT_INTERVAL_MAX);
        }
    }

    /// Repeats a shell script until it succeeds. Fails with the output of the last attempt after
    /// `timeout`, which must be below the five minutes that [`Self::run`] allows.
    pub fn wait_until(&self, condition: &str, timeout: Duration) -> Result<()> {
        let repeat = format!(
            "end=$(($(date +%s) + {}))
            until output=$( ({condition}) 2>&1); do
                [ $(date +%s) -lt $end ] || {{ echo \"$output\"; exit 1; }}
                sleep 1
            done",
            timeout.as_secs()
        );
        self.run(&repeat).map(drop).with_context(|| format!("waited {timeout:?}"))
    }

    /// Fetches a page from outside the cluster, through the network of the machine.
    pub fn fetch(&self, port: u16, path: &str) -> Result<String> {
        fetch(self.address(), port, path)
    }

    fn emulator(&self) -> Result<&Emulator> {
        self.emulator.as_ref().with_context(|| format!("{} is switched off", self.name))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_off();
        // A later machine may reuse the name of the tap device, and the disk occupies a tmpfs.
        // Errors are ignored, because both also disappear with the namespaces.
        drop(run(Command::new("ip").args(["link", "delete", &self.name])));
        drop(std::fs::remove_dir_all(&self.dir));
    }
}

/// Fetches a page from any address in the network of the machines.
pub fn fetch(address: std::net::IpAddr, port: u16, path: &str) -> Result<String> {
    http::get((address, port).into(), path, FETCH_TIMEOUT)
}

/// Whether this host can run machines without emulating their processor. A host that is itself
/// virtual may have `/dev/kvm`, but a processor without virtualization extensions.
fn has_kvm() -> bool {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let mut flags = cpuinfo.split_whitespace();
    Path::new("/dev/kvm").exists() && flags.any(|flag| flag == "vmx" || flag == "svm")
}

/// The kernel option with the frequency of the time stamp counter, which an emulated machine shares
/// with this host. On a busy host, the guest measures it wrongly and falls back to a slow clock.
fn clock_option() -> Option<String> {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").ok()?;
    let line = cpuinfo.lines().find(|line| line.starts_with("bogomips"))?;
    let bogomips: f64 = line.rsplit(' ').next()?.parse().ok()?;
    // On x86, BogoMIPS is twice the frequency in MHz, so multiplying by 500 gives kHz.
    Some(format!("tsc_early_khz={:.0}", bogomips * 500.0))
}
