//! `exec` and `cp`: latency compared with crun, the cost of idle sessions, and the copy rate.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Node, Programs, busybox};

use crate::crun::{self, Crun};
use crate::images::memory_kib;
use crate::memory::mib;
use crate::results::Results;
use crate::tls;

/// Number of `exec` commands of each kind: local, through another node, and with crun.
const ROUNDS: usize = 50;
const IDLE_SESSIONS: usize = 200;
const IDLE_TIME: Duration = Duration::from_secs(20);
const FILE_MB: u32 = 1000;
const COPIES: usize = 3;

/// The container runs on the last of three managers: `n3`, which has the index 2.
const CREATE_SERVICE: &str = "service create --name web --constraint node.hostname==n3 \
                      --mount type=tmpfs,target=/data busybox:1";
const EXEC_TRUE: [&str; 4] = ["exec", "web.1", busybox::PROGRAM, "true"];
const EXEC_CAT: [&str; 5] = ["exec", "-i", "web.1", busybox::PROGRAM, "cat"];

pub(crate) fn commands(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm_with_task(programs)?;
    let other_node = lab.node(1);
    let node = lab.node(2);
    let dir = tempfile::tempdir()?;
    let mut crun = crun_container(dir.path())?;
    let mut local = vec![];
    let mut routed = vec![];
    let mut theirs = vec![];
    for _ in 0..ROUNDS {
        local.push(millis(|| run(node, &EXEC_TRUE))?);
        routed.push(millis(|| run(other_node, &EXEC_TRUE))?);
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
    lab.node(2).ctl(&CREATE_SERVICE.split_ascii_whitespace().collect::<Vec<_>>())?;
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
    let start_session = || -> Result<Child> {
        let mut command = node.ctl_command(&EXEC_CAT);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // The echo of one byte shows that `cat` runs.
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
    let sessions = (0..IDLE_SESSIONS).map(|_| start_session()).collect::<Result<Vec<_>>>()?;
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
    let from_kib = reset_peak_memory(from)?;
    let to_kib = reset_peak_memory(to)?;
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
    let from_growth = memory_kib(from, "VmHWM")?.saturating_sub(from_kib);
    let to_growth = memory_kib(to, "VmHWM")?.saturating_sub(to_kib);
    results.add("cp.rate", "MB/s", rates);
    results.add("cp.tls", "MB/s", tls_rates);
    results.add("cp.tls_between_files", "MB/s", tls_file_rates);
    results.ratio("cp.rate", "cp.tls");
    results.add("cp.memory", "MiB", vec![mib(from_growth.max(to_growth))]);
    Ok(())
}

/// Resets the peak memory (`VmHWM`, see proc(5)) of a node's daemon, and returns it in KiB.
fn reset_peak_memory(node: &Node) -> Result<u64> {
    let init = node.pid().context("the node is on")?;
    let pid = *node.pids_of("swarmd")?.first().context("the daemon runs")?;
    std::fs::write(format!("/proc/{init}/root/proc/{pid}/clear_refs"), "5")?;
    memory_kib(node, "VmHWM")
}

/// Starts a container with crun. The word `exec` runs `true` in it, and `delete` removes it.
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
