//! Moves of volumes, next to `tar | tar` through one TLS connection.

use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::image::ImageRecipe;
use harness::{Node, Programs, eventually, words};

use crate::results::Results;
use crate::{SwarmSize, swarm, tls};

#[derive(Clone, Copy)]
struct Volume {
    name: &'static str,
    file_count: usize,
    file_bytes: usize,
}

const VOLUMES: [Volume; 2] = [
    Volume { name: "large", file_count: 1, file_bytes: 1_000 << 20 },
    Volume { name: "small", file_count: 100_000, file_bytes: 1 << 10 },
];
const FILES_PER_DIRECTORY: usize = 1000;
const WRITE_BYTES_MAX: usize = 1 << 20;
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// The unit in which a database changes a large file.
const PAGE_BYTES: usize = 8 << 10;
const TAR_BUFFER_BYTES: usize = 256 << 10;
/// A move sends recently changed files twice, so the files must be this old before it starts.
const FILE_AGE_MIN: Duration = Duration::from_secs(3);

/// The task writes its hostname to `started`. On SIGTERM, it creates `stopping` and exits only
/// when the benchmark has removed that file.
const SCRIPT: &str = "stop() { : >/data/stopping
  while [ -e /data/stopping ]; do /bin/busybox sleep 0.01; done; exit; }
trap stop TERM
echo $HOSTNAME >/data/started
while :; do /bin/busybox sleep 0.1; done";

pub(crate) fn moves(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    lab.load_image(&ImageRecipe::busybox())?;
    let manager = lab.node(0);
    let first = lab.node(1);
    let second = lab.node(2);
    for volume in VOLUMES {
        let name = volume.name;
        let result_name = |suffix: &str| format!("volumes.{name}.{suffix}");
        first.ctl(&["volume", "create", name])?;
        fill(&data_dir(first, name), volume)?;
        results.add(&result_name("tar"), "s", vec![time_tar(first, second, name)?]);
        let (seconds, growth_mib) = time_move(manager, first, second, name)?;
        results.add(&result_name("move"), "s", vec![seconds]);
        results.add_overhead(&result_name("move"), &result_name("tar"));
        results.add(&result_name("memory"), "MiB", vec![growth_mib]);
        results.add(&result_name("downtime"), "s", vec![downtime(manager, second, first, volume)?]);
        manager.ctl(&["service", "rm", name])?;
    }
    Ok(())
}

fn data_dir(node: &Node, volume: &str) -> PathBuf {
    node.state_dir().join(format!("volumes/{volume}/data"))
}

fn file_path(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("{}/{number}", number / FILES_PER_DIRECTORY))
}

fn fill(dir: &Path, volume: Volume) -> Result<()> {
    let block = vec![1_u8; volume.file_bytes.min(WRITE_BYTES_MAX)];
    for number in 0..volume.file_count {
        if number % FILES_PER_DIRECTORY == 0 {
            std::fs::create_dir(dir.join((number / FILES_PER_DIRECTORY).to_string()))?;
        }
        let file = File::create(file_path(dir, number))?;
        for offset in (0..volume.file_bytes).step_by(block.len()) {
            file.write_all_at(&block, offset as u64)?;
        }
    }
    sync(dir)?;
    std::thread::sleep(FILE_AGE_MIN);
    Ok(())
}

/// Changes every hundredth page. A file that is smaller than a page counts as one page.
fn change_one_percent(dir: &Path, volume: Volume) -> Result<()> {
    let page = vec![2_u8; volume.file_bytes.min(PAGE_BYTES)];
    let pages_per_file = volume.file_bytes / page.len();
    for page_number in (0..volume.file_count * pages_per_file).step_by(100) {
        let path = file_path(dir, page_number / pages_per_file);
        let offset = (page_number % pages_per_file) * page.len();
        File::options().write(true).open(path)?.write_all_at(&page, offset as u64)?;
    }
    Ok(())
}

fn sync(dir: &Path) -> Result<()> {
    Ok(rustix::fs::syncfs(File::open(dir)?)?)
}

/// The time of `tar | tar` until the files are on disk, as those of a move are.
fn time_tar(from: &Node, to: &Node, volume: &str) -> Result<f64> {
    // The copy is kept: ext4 skips recently freed inodes, so removing it would slow the move down.
    let copy = to.state_dir().join(format!("tar-{volume}"));
    std::fs::create_dir(&copy)?;
    let dir = &data_dir(from, volume);
    let send = |stream: &mut dyn io::Write| -> Result<()> {
        let mut command = Command::new("tar");
        command.args(["--create", "--file=-", "--directory"]).arg(dir).arg(".");
        let mut tar = command.stdout(Stdio::piped()).spawn()?;
        let output = tar.stdout.take().context("tar has no output")?;
        io::copy(&mut BufReader::with_capacity(TAR_BUFFER_BYTES, output), stream)?;
        wait_for_success(tar)
    };
    let receive = |stream: &mut dyn io::Read| -> Result<()> {
        let mut command = Command::new("tar");
        command.args(["--extract", "--file=-", "--directory"]).arg(&copy);
        let mut tar = command.stdin(Stdio::piped()).spawn()?;
        let mut input = tar.stdin.take().context("tar has no input")?;
        io::copy(&mut BufReader::with_capacity(TAR_BUFFER_BYTES, stream), &mut input)?;
        drop(input);
        wait_for_success(tar)?;
        sync(&copy)
    };
    tls::pipe(from, to, send, receive)
}

fn wait_for_success(mut child: Child) -> Result<()> {
    let status = child.wait()?;
    ensure!(status.success(), "a program ended with {status}");
    Ok(())
}

fn start_move(manager: &Node, volume: &str, to: &Node) -> Result<Child> {
    let mut command = manager.ctl_command(&["volume", "move", volume, "--to", to.name()]);
    Ok(command.stdout(Stdio::null()).spawn()?)
}

/// Returns the seconds of a move, and the larger memory growth of the two daemons in MiB.
fn time_move(manager: &Node, from: &Node, to: &Node, volume: &str) -> Result<(f64, f64)> {
    let mut daemons = vec![];
    for node in [from, to] {
        // Children of the daemon can have its name, but they started later.
        let pid = node.pids_of("swarmd")?.into_iter().min().context("no daemon runs")?;
        daemons.push((node, pid, node.memory_kib(pid)?));
    }
    let start = Instant::now();
    let mut growth_kib = 0_u64;
    let mut client = start_move(manager, volume, to)?;
    while client.try_wait()?.is_none() {
        for &(node, pid, kib_before) in &daemons {
            growth_kib = growth_kib.max(node.memory_kib(pid)?.saturating_sub(kib_before));
        }
        std::thread::sleep(MEMORY_SAMPLE_INTERVAL);
    }
    let seconds = start.elapsed().as_secs_f64();
    wait_for_success(client)?;
    Ok((seconds, growth_kib as f64 / 1024.0))
}

/// The time from the end of a task that has changed 1 % of its volume until its successor runs.
fn downtime(manager: &Node, from: &Node, to: &Node, volume: Volume) -> Result<f64> {
    let name = volume.name;
    let create = format!(
        "service create --name {name} --stop-grace-period 10m --volume {name}:/data \
         busybox:1 /bin/busybox sh -c"
    );
    manager.ctl(&[words(&create), vec![SCRIPT]].concat())?;
    std::thread::sleep(FILE_AGE_MIN);
    let old = data_dir(from, name);
    let new = data_dir(to, name);
    let old_hostname = std::fs::read(old.join("started"))?;
    let client = start_move(manager, name, to)?;
    let stopping = old.join("stopping");
    eventually("the stop signal", || Ok(stopping.exists()))?;
    change_one_percent(&old, volume)?;
    std::fs::remove_file(stopping)?;
    let start = Instant::now();
    eventually("the successor", || Ok(std::fs::read(new.join("started"))? != old_hostname))?;
    let seconds = start.elapsed().as_secs_f64();
    wait_for_success(client)?;
    Ok(seconds)
}
