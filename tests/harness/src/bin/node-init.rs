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
//! start     LOG  PROGRAM  ARGUMENT...  ->  ok  PID
//! stop      SIGNAL-NUMBER              ->  ok, or for example: error  no daemon was started
//! signal    PID  SIGNAL-NUMBER         ->  ok
//! pids      PROGRAM                    ->  ok  PID PID ...
//! children  PROGRAM                    ->  ok  PID PID ...
//! rss       PID                        ->  ok  KIB
//! pss                                  ->  ok  PROGRAM=KIB  PROGRAM=KIB ...
//! ping, stay                           ->  ok
//! ```

use std::collections::HashSet;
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
use swarm_harness::cgroup::{Cgroup, Controller};
use swarm_harness::host;

/// Directory for data that must not be stored on disk.
const RUN_DIR: &str = "/run/swarm";
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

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
    // Only benchmarks need the processor time, and they fail if they cannot read it.
    if Controller::CpuTime.is_available() {
        Cgroup::new(cgroup).enter(Controller::CpuTime)?;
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
    // The first child after `unshare` is PID 1 of the new namespace. It is started through
    // `/proc/self/exe`, because the path of this program would differ if the caller is in a chroot.
    let status = Command::new("/proc/self/exe")
        .args(["inner", name])
        .args(mounts)
        .status()
        .context("starting PID 1 of the node")?;
    // A signal leaves no exit code. The lab only waits for this process, and ignores the code.
    std::process::exit(status.code().unwrap_or(0));
}

fn inner(name: &str, mounts: &[&str]) -> Result<()> {
    use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
    rustix::system::sethostname(name.as_bytes())?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let no_options = None::<&std::ffi::CStr>;
    mount("proc", "/proc", "proc", MountFlags::empty(), no_options).context("mounting /proc")?;
    host::hide_services()?;
    std::fs::create_dir_all(RUN_DIR).context("making /run/swarm")?;
    mount("tmpfs", RUN_DIR, "tmpfs", MountFlags::empty(), no_options)
        .context("mounting /run/swarm")?;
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
    let running = Arc::clone(&init.running);
    std::thread::spawn(move || reap(&running));
    init.serve()
}

/// Reaps all children and orphans, and removes their PIDs from `running`.
fn reap(running: &Mutex<HashSet<u32>>) {
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, _))) => {
                running.lock().remove(&pid.as_raw_nonzero().get().unsigned_abs());
            }
            // Without children, `wait` fails at once. New ones are not announced, so poll.
            Ok(None) | Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
    }
}

#[derive(Default)]
struct Init {
    daemon_pid: Mutex<Option<u32>>,
    /// The PIDs of the processes that were started here and have not ended.
    running: Arc<Mutex<HashSet<u32>>>,
}

impl Init {
    fn serve(&self) -> Result<()> {
        let mut stay = false;
        for line in std::io::stdin().lock().lines() {
            let line = line?;
            stay |= line == "stay";
            let response = match self.run_command(&line) {
                Ok(result) => format!("ok\t{result}"),
                Err(error) => format!("error\t{error:#}").replace('\n', "; "),
            };
            writeln!(std::io::stdout(), "{response}")?;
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
            ["pids", name] => Ok(join_pids(pids_of(name))),
            ["children", name] => Ok(join_pids(children_of(name))),
            ["rss", pid] => Ok(read_number(&format!("/proc/{pid}/status"), "VmRSS:")?.to_string()),
            ["pss"] => Ok(pss_by_process().join("\t")),
            _ => bail!("unknown command {line:?}"),
        }
    }

    fn start(&self, log_path: &str, program: &str, args: &[&str]) -> Result<String> {
        let opened = OpenOptions::new().create(true).append(true).open(log_path);
        let log = opened.context(log_path.to_owned())?;
        // The lock keeps the reaper from consuming the exit of a short-lived process before it is
        // registered.
        let mut running = self.running.lock();
        let child = Command::new(program)
            .args(args)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("running {program}"))?;
        let pid = child.id();
        running.insert(pid);
        *self.daemon_pid.lock() = Some(pid);
        Ok(pid.to_string())
    }

    fn stop(&self, signal: i32) -> Result<String> {
        let pid = self.daemon_pid.lock().take().context("no daemon was started")?;
        let is_running = || self.running.lock().contains(&pid);
        if is_running() {
            send_signal(pid, signal)?;
        }
        let start = Instant::now();
        while is_running() {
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
        // In `stat`, the state follows the name in parentheses. The name can contain `) `.
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        let is_zombie = stat.rsplit(") ").next().is_some_and(|rest| rest.starts_with('Z'));
        (!is_zombie).then(|| (pid, name.trim_end().to_owned()))
    })
}

fn pids_of(program: &str) -> impl Iterator<Item = u32> {
    processes().filter(move |(_, name)| name == program).map(|(pid, _)| pid)
}

fn children_of(program: &str) -> impl Iterator<Item = u32> {
    let parents: Vec<u64> = pids_of(program).map(u64::from).collect();
    processes().map(|(pid, _)| pid).filter(move |pid| {
        let parent = read_number(&format!("/proc/{pid}/status"), "PPid:");
        parent.is_ok_and(|parent_pid| parents.contains(&parent_pid))
    })
}

fn join_pids(pids: impl Iterator<Item = u32>) -> String {
    pids.map(|pid| pid.to_string()).collect::<Vec<_>>().join(" ")
}

/// The proportional set size of each process, as `PROGRAM=KIB`.
fn pss_by_process() -> Vec<String> {
    let entries = processes().filter_map(|(pid, name)| {
        let kib = read_number(&format!("/proc/{pid}/smaps_rollup"), "Pss:").ok()?;
        Some(format!("{name}={kib}"))
    });
    entries.collect()
}

/// Reads the number in a line such as `VmRSS: 120 kB`.
fn read_number(path: &str, field: &str) -> Result<u64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {path}"))?;
    let line = text.lines().find(|line| line.starts_with(field)).context("no such field")?;
    Ok(line.split_whitespace().nth(1).context("no value")?.parse()?)
}
