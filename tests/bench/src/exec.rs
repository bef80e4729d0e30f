//! `exec` and `cp`: latency compared with crun, the cost of idle sessions, and the copy rate.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Node, Programs, busybox};

use crate::crun::{self, Crun};
use crate::results::Results;
use crate::tls;

/// Number of `exec` commands of each kind: local, through another node, and with crun.
const ROUNDS: usize = 50;
const IDLE_SESSIONS: usize = 200;
const IDLE_TIME: Duration = Duration::from_secs(20);
const FILE_MB: u32 = 1000;
const COPIES: usize = 3;

/// The container runs on the last of three managers.
const CREATE: &str = "service create --name web --constraint node.hostname==n3 \
                      --mount type=tmpfs,target=/data busybox:1";
const TRUE: [&str; 4] = ["exec", "web.1", busybox::PROGRAM, "true"];
const CAT: [&str; 5] = ["exec", "-i", "web.1", busybox::PROGRAM, "cat"];

pub(crate) fn commands(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm_with_task(programs)?;
    let other = lab.node(1);
    let node = lab.node(2);
    let dir = tempfile::tempdir()?;
    let mut crun = crun_container(dir.path())?;
    let mut local = vec![];
    let mut routed = vec![];
    let mut theirs = vec![];
    for _ in 0..ROUNDS {
        local.push(millis(|| run(node, &TRUE))?);
        routed.push(millis(|| run(other, &TRUE))?);
        theirs.push(millis(|| crun.run_and_wait("exec"))?);
    }
    crun.run_and_wait("delete")?;
    results.add("exec.local", "ms", local);
    results.add("exec.routed", "ms", routed);
    results.add("exec.crun", "ms", theirs);
    results.difference("exec.local", "exec.crun");
    idle(node, results)
}

/// Three managers, of which the last has a task.
fn swarm_with_task(programs: &Programs) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm(3, 0)?;
    lab.load_image(&ImageRecipe::busybox())?;

    lab.node(2).ctl(&CREATE.split_ascii_whitespace().collect::<Vec<_>>())?;
    Ok(lab)
}

fn millis(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let start = Instant::now();
    work()?;
    Ok(start.elapsed().as_secs_f64() * 1000.0)
}

fn run(node: &Node, args: &[&str]) -> Result<()> {
    let status = node.ctl_command(args).status()?;
    ensure!(status.success(), "swarmctl {}: {status}", args.join(" "));
    Ok(())
}

/// Measures the processor time of the node while commands wait for input.
fn idle(node: &Node, results: &mut Results) -> Result<()> {
    let start = || -> Result<Child> {
        let mut command = node.ctl_command(&CAT);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        child.stdin.as_mut().context("a pipe")?.write_all(b"x")?;
        child.stdout.as_mut().context("a pipe")?.read_exact(&mut [0])?;
        Ok(child)
    };
    let cpu = || -> Result<f64> {
        let before = node.cpu_time()?;
        std::thread::sleep(IDLE_TIME);
        let used = node.cpu_time()?.saturating_sub(before);
        Ok(100.0 * used.as_secs_f64() / IDLE_TIME.as_secs_f64())
    };
    let baseline = cpu()?;
    let sessions = (0..IDLE_SESSIONS).map(|_| start()).collect::<Result<Vec<_>>>()?;
    results.add("exec.idle200", "percent_of_a_core", vec![cpu()? - baseline]);
    for mut session in sessions {
        drop(session.stdin.take());
        session.wait()?;
    }
    Ok(())
}

/// Measures copies to a container on another node, and the additional memory of both daemons.
pub(crate) fn copy(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm_with_task(programs)?;
    let from = lab.node(1);
    let to = lab.node(2);
    // In memory, so that disks have no influence.
    let bytes = u64::from(FILE_MB) * 1_000_000;
    let dir = tempfile::tempdir_in("/dev/shm")?;
    let file = dir.path().join("file");
    // The file is filled, because `cp` skips the holes of a sparse file.
    let mut content = std::io::repeat(0x5a).take(bytes);
    std::io::copy(&mut content, &mut std::fs::File::create(&file)?)?;
    let file = file.to_str().context("a plain path")?;
    let daemons = [from, to].map(Daemon::of).into_iter().collect::<Result<Vec<_>>>()?;
    let mut rates = vec![];
    let mut tls_rates = vec![];
    let mut tls_file_rates = vec![];
    let megabytes = f64::from(FILE_MB);
    for _ in 0..COPIES {
        tls_rates.push(megabytes / tls::transfer(from, to, bytes)?);
        let copy = dir.path().join("copy");
        tls_file_rates.push(megabytes / tls::copy(from, to, Path::new(file), &copy)?);
        let copied = millis(|| run(from, &["cp", "-q", file, "web.1:/data/file"]))?;
        rates.push(1000.0 * megabytes / copied);
    }
    let memory = daemons.iter().map(Daemon::additional_mib).collect::<Result<Vec<_>>>()?;
    results.add("cp.rate", "MB/s", rates);
    results.add("cp.tls", "MB/s", tls_rates);
    results.add("cp.tls_between_files", "MB/s", tls_file_rates);
    results.ratio("cp.rate", "cp.tls");
    results.add("cp.memory", "MiB", vec![memory.into_iter().fold(0.0, f64::max)]);
    Ok(())
}

/// A daemon whose memory is observed.
struct Daemon {
    proc_dir: std::path::PathBuf,
    before_kib: u32,
}

impl Daemon {
    fn of(node: &Node) -> Result<Self> {
        let init = node.pid().context("the node is on")?;
        let pid = *node.pids_of("swarmd")?.first().context("the daemon runs")?;
        let proc_dir = Path::new(&format!("/proc/{init}/root/proc")).join(pid.to_string());
        // Resets the peak, see proc(5).
        std::fs::write(proc_dir.join("clear_refs"), "5")?;
        let mut daemon = Self { proc_dir, before_kib: 0 };
        daemon.before_kib = daemon.peak_kib()?;
        Ok(daemon)
    }

    fn peak_kib(&self) -> Result<u32> {
        let status = std::fs::read_to_string(self.proc_dir.join("status"))?;
        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .and_then(|text| text.split_ascii_whitespace().next());
        Ok(peak.context("no peak in the status")?.parse()?)
    }

    fn additional_mib(&self) -> Result<f64> {
        Ok(f64::from(self.peak_kib()?.saturating_sub(self.before_kib)) / 1024.0)
    }
}

/// Starts a container that executes a command for each word `exec`.
fn crun_container(dir: &Path) -> Result<Crun> {
    let image = dir.join("image");
    busybox::unpack(&image).context("busybox-static is not installed")?;
    let args = [busybox::PROGRAM, "sleep", "1000"].map(str::to_owned);
    let config = crun::config(&image, &args, &[]);
    let id = format!("swarm-bench-{}", std::process::id());
    let commands = format!(
        "case $word in
             run) crun run --detach --bundle \"$0\" {id} >/dev/null 2>&1;;
             exec) crun exec {id} {} true;;
             delete) crun delete --force {id};;
         esac",
        busybox::PROGRAM
    );
    let mut crun = Crun::start(&dir.join("bundle"), &config, &commands)?;
    crun.run_and_wait("run")?;
    Ok(crun)
}
