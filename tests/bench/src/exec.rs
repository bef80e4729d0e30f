//! `exec` and `cp`: latency compared with crun, the cost of idle sessions, and the copy rate.

use std::io::{Read as _, Write as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::{Lab, Node, Programs, busybox};

use crate::crun::{self, Crun};
use crate::images::memory_kib;
use crate::memory::{cpu_percent_during, mib};
use crate::results::{Results, measure_ms};
use crate::{SwarmSize, busybox_swarm, tls};

/// Number of `exec` commands of each kind: local, through another node, and with crun.
const ROUNDS: usize = 50;
const IDLE_SESSIONS: usize = 200;
const IDLE_TIME: Duration = Duration::from_secs(20);
const FILE_MB: u32 = 1000;
const COPIES: usize = 3;
/// The index of `n3`, which runs the task, and that of another manager.
const TASK_NODE: usize = 2;
const OTHER_NODE: usize = 1;
const CREATE_SERVICE: &str = "service create --name web --constraint node.hostname==n3 \
                      --mount type=tmpfs,target=/data busybox:1";
const EXEC_TRUE: [&str; 4] = ["exec", "web.1", busybox::PROGRAM, "true"];
const EXEC_CAT: [&str; 5] = ["exec", "-i", "web.1", busybox::PROGRAM, "cat"];

pub(crate) fn measure_exec(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm_with_task(programs)?;
    let other_node = lab.node(OTHER_NODE);
    let node = lab.node(TASK_NODE);
    let dir = tempfile::tempdir()?;
    let mut crun = crun_container(dir.path())?;
    let mut local = vec![];
    let mut routed = vec![];
    let mut with_crun = vec![];
    for _ in 0..ROUNDS {
        local.push(measure_ms(|| run(node, &EXEC_TRUE))?);
        routed.push(measure_ms(|| run(other_node, &EXEC_TRUE))?);
        with_crun.push(measure_ms(|| crun.run_and_wait("exec"))?);
    }
    crun.run_and_wait("delete")?;
    results.add("exec.local", "ms", local);
    results.add("exec.routed", "ms", routed);
    results.add("exec.crun", "ms", with_crun);
    results.add_difference("exec.local", "exec.crun");
    measure_idle_sessions(node, results)
}

fn swarm_with_task(programs: &Programs) -> Result<Lab> {
    let lab = busybox_swarm(programs, SwarmSize { managers: 3, workers: 0 })?;
    lab.node(TASK_NODE).try_run(CREATE_SERVICE)?;
    Ok(lab)
}

fn run(node: &Node, args: &[&str]) -> Result<()> {
    let status = node.ctl_command(args).status()?;
    ensure!(status.success(), "swarmctl {}: {status}", args.join(" "));
    Ok(())
}

/// Measures the processor time of the node while commands wait for input.
fn measure_idle_sessions(node: &Node, results: &mut Results) -> Result<()> {
    let start_session = || -> Result<Child> {
        let mut command = node.ctl_command(&EXEC_CAT);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // The echo of one byte shows that `cat` runs.
        child.stdin.as_mut().context("a pipe")?.write_all(b"x")?;
        child.stdout.as_mut().context("a pipe")?.read_exact(&mut [0])?;
        Ok(child)
    };
    let baseline = cpu_percent_during(node, IDLE_TIME)?;
    let sessions = (0..IDLE_SESSIONS).map(|_| start_session()).collect::<Result<Vec<_>>>()?;
    let added_percent = cpu_percent_during(node, IDLE_TIME)? - baseline;
    results.add(&format!("exec.idle{IDLE_SESSIONS}"), "percent_of_a_core", vec![added_percent]);
    for mut session in sessions {
        drop(session.stdin.take());
        session.wait()?;
    }
    Ok(())
}

/// Measures copies to a container on another node, and the additional memory of both daemons.
pub(crate) fn measure_copies(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm_with_task(programs)?;
    let from = lab.node(OTHER_NODE);
    let to = lab.node(TASK_NODE);
    let bytes = u64::from(FILE_MB) * 1_000_000;
    let dir = tempfile::tempdir_in("/dev/shm")?; // In memory, so that disks have no influence.
    let file = dir.path().join("file");
    // The file is filled, because `cp` skips the holes of a sparse file.
    let mut content = std::io::repeat(0x5a).take(bytes);
    std::io::copy(&mut content, &mut std::fs::File::create(&file)?)?;
    let file_arg = file.to_str().context("a plain path")?;
    let from_kib_before = reset_peak_memory(from)?;
    let to_kib_before = reset_peak_memory(to)?;
    let mut rates = vec![];
    let mut tls_rates = vec![];
    let mut tls_file_rates = vec![];
    let megabytes = f64::from(FILE_MB);
    for _ in 0..COPIES {
        // The two baselines use plain TLS, without and with files, and return their seconds.
        tls_rates.push(megabytes / tls::transfer(from, to, bytes)?);
        let copy = dir.path().join("copy");
        tls_file_rates.push(megabytes / tls::copy(from, to, &file, &copy)?);
        let copy_ms = measure_ms(|| run(from, &["cp", "-q", file_arg, "web.1:/data/file"]))?;
        rates.push(1000.0 * megabytes / copy_ms);
    }
    let from_growth = memory_kib(from, "VmHWM")?.saturating_sub(from_kib_before);
    let to_growth = memory_kib(to, "VmHWM")?.saturating_sub(to_kib_before);
    results.add("cp.rate", "MB/s", rates);
    results.add("cp.tls", "MB/s", tls_rates);
    results.add("cp.tls_between_files", "MB/s", tls_file_rates);
    results.add_ratio("cp.rate", "cp.tls");
    results.add("cp.memory", "MiB", vec![mib(from_growth.max(to_growth))]);
    Ok(())
}

/// Resets the peak memory of a node's daemon with the code 5 of proc(5), and returns it in KiB.
fn reset_peak_memory(node: &Node) -> Result<u64> {
    let init = node.pid().context("the node is on")?;
    let pid = *node.pids_of("swarmd")?.first().context("the daemon runs")?;
    std::fs::write(format!("/proc/{init}/root/proc/{pid}/clear_refs"), "5")?;
    memory_kib(node, "VmHWM")
}

/// Starts a container with crun, through a shell that reads one word per line. The word `exec` runs
/// `true` in the container, and `delete` removes it. `$0` is the directory of the bundle.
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
