//! PID 1 of a lab node: starts and signals the daemon, and reaps orphaned processes.
//!
//! `outer NAMESPACE NAME CGROUP` enters the network namespace and creates the PID namespace. `inner
//! NAME` is PID 1 in it. Both accept mounts to create: `cgroups`, and `disk` with an image and a
//! directory. Commands arrive line by line on standard input. When it closes, the node powers off,
//! and the kernel kills all its processes. After the command `stay`, the node continues instead.
//!
//! Each command gets one line as its response. Tabs separate the fields:
//!
//! ```text
//! start  LOG  PROGRAM  ARGUMENT...   ->  ok  7
//! pids   swarmd                      ->  ok  7
//! stop   SIGNAL-NUMBER               ->  ok
//! stop   SIGNAL-NUMBER               ->  error  no daemon was started
//! ```

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io::{BufRead, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, WaitOptions};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use swarm_harness::host;

/// Directory for data that must not be stored on disk.
const RUN_DIR: &str = "/run/swarm";
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["outer", namespace, name, cgroup, ref mounts @ ..] => {
            outer(namespace, name, cgroup, mounts)
        }
        ["inner", name, ref mounts @ ..] => inner(name, mounts),
        _ => bail!("usage: node-init outer NAMESPACE NAME CGROUP [MOUNTS] | inner NAME [MOUNTS]"),
    }
}

#[expect(unsafe_code, reason = "unshare is unsafe in rustix; this process has one thread")]
fn outer(namespace: &str, name: &str, cgroup: &str, mounts: &[&str]) -> Result<()> {
    // Errors are ignored, because this cgroup is only used to measure the CPU time of the node.
    let dir = format!("/sys/fs/cgroup/cpuacct/{cgroup}");
    if std::fs::create_dir_all(&dir).is_ok() {
        drop(std::fs::write(format!("{dir}/cgroup.procs"), std::process::id().to_string()));
    }
    let path = format!("/run/netns/{namespace}");
    let file = std::fs::File::open(&path).with_context(|| format!("opening {path}"))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .with_context(|| format!("moving into {path}"))?;
    // SAFETY: there is one thread, and no file descriptor table is unshared.
    unsafe {
        rustix::thread::unshare_unsafe(
            UnshareFlags::NEWPID | UnshareFlags::NEWNS | UnshareFlags::NEWUTS,
        )
    }
    .context("making namespaces")?;
    // The first child of a process that unshared its pid namespace is pid 1 there.
    // The path of this program would differ in the new namespace if the caller is in a chroot.
    let status = Command::new("/proc/self/exe")
        .args(["inner", name])
        .args(mounts)
        .status()
        .context("starting PID 1 of the node")?;
    std::process::exit(status.code().unwrap_or(0));
}

fn inner(name: &str, mounts: &[&str]) -> Result<()> {
    use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    rustix::system::sethostname(name.as_bytes())?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    mount("proc", "/proc", "proc", MountFlags::empty(), None::<&std::ffi::CStr>)
        .context("mounting /proc")?;
    // A tmpfs is empty after a reboot of the node, like `/run` on a real host.
    std::fs::create_dir_all(RUN_DIR).context("making /run/swarm")?;
    mount("tmpfs", RUN_DIR, "tmpfs", MountFlags::empty(), None::<&std::ffi::CStr>)
        .context("mounting /run/swarm")?;
    host::mount_dns_server(RUN_DIR)?;
    // Must run before the reaper starts, which would consume the exit status of mount programs.
    let mut remaining = mounts;
    while !remaining.is_empty() {
        remaining = match remaining {
            ["cgroups", rest @ ..] => host::mount_cgroups().map(|()| rest)?,
            ["disk", image, dir, rest @ ..] => host::mount_disk(image, dir).map(|()| rest)?,
            _ => bail!("invalid mounts {mounts:?}"),
        };
    }
    let init = Init::default();
    let reaped = init.reaped.clone();
    std::thread::spawn(move || reap(&reaped));
    init.serve()
}

/// The PID of each process that was started here, and whether it has ended.
type HasEndedByPid = Arc<Mutex<HashMap<u32, bool>>>;

fn reap(reaped: &HasEndedByPid) {
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, _))) => {
                let pid = u32::try_from(pid.as_raw_nonzero().get()).unwrap_or(0);
                if let Some(ended) = reaped.lock().get_mut(&pid) {
                    *ended = true;
                }
            }
            // There is no notification for new children, so poll.
            Ok(None) | Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}

#[derive(Default)]
struct Init {
    daemon_pid: Mutex<Option<u32>>,
    reaped: HasEndedByPid,
}

impl Init {
    fn serve(&self) -> Result<()> {
        let mut stay = false;
        for line in std::io::stdin().lock().lines() {
            let line = line?;
            if line == "stay" {
                stay = true;
            }
            let answer = match self.run_command(&line) {
                Ok(answer) => format!("ok\t{answer}"),
                Err(error) => format!("error\t{error:#}").replace('\n', "; "),
            };
            writeln!(std::io::stdout(), "{answer}")?;
            std::io::stdout().flush()?;
        }
        if !stay {
            return Ok(());
        }
        loop {
            std::thread::park();
        }
    }

    fn run_command(&self, line: &str) -> Result<String> {
        match line.split('\t').collect::<Vec<_>>()[..] {
            ["ping" | "stay"] => Ok(String::new()),
            ["start", log, program, ref args @ ..] => self.start(log, program, args),
            ["stop", signal] => self.stop(signal.parse()?),
            ["signal", pid, signal] => {
                send_signal(pid.parse()?, signal.parse()?)?;
                Ok(String::new())
            }
            ["pids", name] => {
                let pids = processes().filter(|(_, program)| program == name);
                Ok(pids.map(|(pid, _)| pid.to_string()).collect::<Vec<_>>().join(" "))
            }
            ["children", name] => {
                let parents: Vec<u32> = processes()
                    .filter(|(_, program)| program == name)
                    .map(|(pid, _)| pid)
                    .collect();
                let children = processes()
                    .map(|(pid, _)| pid)
                    .filter(|pid| parent_pid(*pid).is_ok_and(|parent| parents.contains(&parent)));
                Ok(children.map(|pid| pid.to_string()).collect::<Vec<_>>().join(" "))
            }
            ["rss", pid] => read_kib_field(&format!("/proc/{pid}/status"), "VmRSS:")
                .map(|size| size.to_string()),
            ["pss"] => Ok(processes()
                .filter_map(|(pid, name)| {
                    let kib = read_kib_field(&format!("/proc/{pid}/smaps_rollup"), "Pss:").ok()?;
                    Some(format!("{name}={kib}"))
                })
                .collect::<Vec<_>>()
                .join("\t")),
            _ => bail!("unknown command {line:?}"),
        }
    }

    fn start(&self, log: &str, program: &str, args: &[&str]) -> Result<String> {
        let log = OpenOptions::new().create(true).append(true).open(log).context(log.to_owned())?;
        // The lock keeps the reaper from consuming the exit of a short-lived process before it is
        // registered.
        let mut reaped = self.reaped.lock();
        let child = Command::new(program)
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("running {program}"))?;
        let pid = child.id();
        reaped.insert(pid, false);
        *self.daemon_pid.lock() = Some(pid);
        Ok(pid.to_string())
    }

    fn stop(&self, signal: i32) -> Result<String> {
        let pid = self.daemon_pid.lock().take().context("no daemon was started")?;
        let ended = || self.reaped.lock().get(&pid) == Some(&true);
        if !ended() {
            send_signal(pid, signal)?;
        }
        let start = Instant::now();
        while !ended() {
            if start.elapsed() > STOP_TIMEOUT {
                bail!(
                    "the daemon (pid {pid}) did not end within {STOP_TIMEOUT:?} of signal {signal}"
                );
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(String::new())
    }
}

fn send_signal(pid: u32, signal: i32) -> Result<()> {
    let pid = Pid::from_raw(i32::try_from(pid)?).context("pid 0 is invalid")?;
    let signal = Signal::from_named_raw(signal).context("not a signal")?;
    rustix::process::kill_process(pid, signal).with_context(|| format!("signaling {pid:?}"))
}

/// The PID and the program name of each process of the node, except zombies.
fn processes() -> impl Iterator<Item = (u32, String)> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().filter_map(Result::ok);
    entries.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let name = std::fs::read_to_string(entry.path().join("comm")).ok()?;
        // In `stat`, the state follows the program name in parentheses.
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let zombie = stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('Z'));
        (!zombie).then(|| (pid, name.trim_end().to_owned()))
    })
}

fn parent_pid(pid: u32) -> Result<u32> {
    let path = format!("/proc/{pid}/status");
    let text = std::fs::read_to_string(&path).with_context(|| format!("reading {path}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("PPid:")).context("no such field")?;
    Ok(line.trim().parse()?)
}

fn read_kib_field(path: &str, field: &str) -> Result<u64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {path}"))?;
    let line = text.lines().find(|line| line.starts_with(field)).context("no such field")?;
    Ok(line.split_whitespace().nth(1).context("no value")?.parse()?)
}
