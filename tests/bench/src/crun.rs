//! The container runtime crun, configured to isolate a container as swarmd does, for comparison.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use runtime::RuntimeSpec;
use serde_json::{Value, json};

/// A shell that runs a command for each word that it receives. In its own mount namespace, it
/// unmounts the cgroup v2 hierarchy of a hybrid host, because crun 1.8 rejects that layout.
pub(crate) struct Crun {
    shell: Child,
    input: ChildStdin,
}

impl Crun {
    /// Creates the directory `bundle` with this configuration. In `command`, `$0` is this directory and
    /// `$word` the received word.
    pub(crate) fn start(bundle: &Path, config: &Value, command: &str) -> Result<Self> {
        let version = Command::new("crun").arg("--version").output();
        ensure!(version.is_ok(), "crun is not installed");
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

    /// Waits until the launched command has ended.
    pub(crate) fn wait(&mut self) -> Result<()> {
        let output = self.shell.stdout.as_mut().context("the output is a pipe")?;
        let mut marker = [0; 6];
        output.read_exact(&mut marker)?;
        ensure!(marker == *b"ended\n", "crun printed {:?}", String::from_utf8_lossy(&marker));
        Ok(())
    }
}

impl Drop for Crun {
    fn drop(&mut self) {
        drop(self.shell.kill());
        drop(self.shell.wait());
    }
}

/// A container with Docker's default mounts, capabilities and protected paths, and further mounts.
pub(crate) fn config(image: &Path, args: &[String], mounts: &[Value]) -> Value {
    let spec = RuntimeSpec::default();
    let names = "CHOWN DAC_OVERRIDE FSETID FOWNER MKNOD NET_RAW SETGID SETUID SETFCAP SETPCAP \
                 NET_BIND_SERVICE SYS_CHROOT KILL AUDIT_WRITE";
    let capabilities: Vec<String> = names.split(' ').map(|name| format!("CAP_{name}")).collect();
    let mount = |destination: &str, kind: &str, options: &[&str]| json!({ "destination": destination, "type": kind, "source": kind, "options": options });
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
    all_mounts.extend(mounts.iter().cloned());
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
                "pids": { "limit": 16_384 },
            },
            "namespaces": namespaces,
            "maskedPaths": spec.masked_paths,
            "readonlyPaths": spec.readonly_paths,
        },
    })
}
