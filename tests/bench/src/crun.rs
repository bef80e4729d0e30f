//! The container runtime crun, configured to isolate a container as swarmd does, for comparison.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use runtime::RuntimeSpec;
use serde_json::{Value, json};

/// The line that the shell prints after each command.
const END_MARKER: &str = "ended\n";
/// The default limit of swarmd for the processes of a container.
const PIDS_MAX: u64 = 16_384;

/// A shell that runs a command of crun for each word, such as a container's ID, on its input.
///
/// crun 1.8 rejects hosts with both cgroup versions, so the shell has its own mount namespace and
/// unmounts version 2 in it. On other hosts that fails, which is ignored.
pub(crate) struct Crun {
    shell: Child,
    input: ChildStdin,
}

impl Crun {
    /// Creates the directory `bundle` with this configuration, and starts the shell. In `command`,
    /// `$0` is this directory and `$word` the received word.
    pub(crate) fn start(bundle: &Path, config: &Value, command: &str) -> Result<Self> {
        let is_installed = Command::new("crun").arg("--version").output().is_ok();
        ensure!(is_installed, "crun is not installed");
        std::fs::create_dir(bundle)?;
        std::fs::write(bundle.join("config.json"), config.to_string())?;
        let script = format!(
            "mount --make-rprivate /; umount /sys/fs/cgroup/unified 2>/dev/null
             while read -r word; do {command} </dev/null; echo ended; done"
        );
        let mut shell = Command::new("unshare")
            .args(["-m", "sh", "-c", &script])
            .arg(bundle)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let input = shell.stdin.take().context("the input is a pipe")?;
        Ok(Self { shell, input })
    }

    /// Starts the command with a word, and does not wait for it.
    pub(crate) fn launch(&mut self, word: &str) -> Result<()> {
        Ok(self.input.write_all(format!("{word}\n").as_bytes())?)
    }

    pub(crate) fn run_and_wait(&mut self, word: &str) -> Result<()> {
        self.launch(word)?;
        self.wait()
    }

    pub(crate) fn wait(&mut self) -> Result<()> {
        let output = self.shell.stdout.as_mut().context("the output is a pipe")?;
        let mut marker = [0; END_MARKER.len()];
        output.read_exact(&mut marker)?;
        let printed = String::from_utf8_lossy(&marker);
        ensure!(printed == END_MARKER, "crun printed {printed:?}");
        Ok(())
    }
}

impl Drop for Crun {
    fn drop(&mut self) {
        drop(self.shell.kill()); // The shell may have exited already.
        drop(self.shell.wait());
    }
}

fn mount(destination: &str, kind: &str, options: &[&str]) -> Value {
    json!({ "destination": destination, "type": kind, "source": kind, "options": options })
}

/// An OCI configuration with Docker's default mounts, capabilities and protected paths.
pub(crate) fn config(image: &Path, args: &[String], extra_mounts: &[Value]) -> Value {
    let defaults = RuntimeSpec::default();
    let names = "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP \
                 NET_BIND_SERVICE SYS_CHROOT KILL AUDIT_WRITE";
    let capabilities: Vec<String> = names.split(' ').map(|name| format!("CAP_{name}")).collect();
    let mut all_mounts = vec![
        mount("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        mount("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        mount(
            "/dev/pts",
            "devpts",
            &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        mount("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
        mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
        mount("/sys/fs/cgroup", "cgroup", &["nosuid", "noexec", "nodev", "relatime", "ro"]),
    ];
    all_mounts.extend_from_slice(extra_mounts);
    let namespaces =
        ["pid", "network", "ipc", "uts", "mount", "cgroup"].map(|kind| json!({ "type": kind }));
    json!({
        "ociVersion": "1.0.2",
        "process": {
            "user": { "uid": 0, "gid": 0 },
            "args": args,
            "env": ["PATH=/bin"],
            "cwd": "/",
            "capabilities": { "bounding": capabilities, "effective": capabilities, "permitted": capabilities },
        },
        "root": { "path": image },
        "hostname": "bench",
        "mounts": all_mounts,
        "linux": {
            "cgroupsPath": format!("/swarm-bench-crun-{}", std::process::id()),
            "resources": {
                "devices": [{ "allow": false, "access": "rwm" }],
                "pids": { "limit": PIDS_MAX },
            },
            "namespaces": namespaces,
            "maskedPaths": defaults.masked_paths,
            "readonlyPaths": defaults.readonly_paths,
        },
    })
}
