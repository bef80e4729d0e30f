//! Moves of volumes, next to `tar | tar` through one TLS connection.

use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::image::ImageRecipe;
use harness::{Node, Programs, wait_for, words};

use crate::results::Results;
use crate::{SwarmSize, swarm, tls};

/// The name of each volume, with the number and the size of its files.
const VOLUMES: [(&str, usize, usize); 2] = [("large", 1, 1_000 << 20), ("small", 100_000, 1 << 10)];
/// The unit in which a database changes a large file.
const PAGE_BYTES: usize = 8 << 10;
const BUFFER_BYTES: usize = 256 << 10;
/// A move sends recently changed files twice, so the files must be this old before it starts.
const FILE_AGE_MIN: Duration = Duration::from_secs(3);

/// The task writes its hostname to `started`. On SIGTERM, it creates `stopping` and exits only
/// when the benchmark has removed that file.
const SCRIPT: &str = "stop() { : >/data/stopping; while [ -e /data/stopping ]; do /bin/busybox sleep 0.01; done; exit; }
trap stop TERM
echo $HOSTNAME >/data/started
while :; do /bin/busybox sleep 0.1; done";

pub(crate) fn moves(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    lab.load_image(&ImageRecipe::busybox())?;
    let manager = lab.node(0);
    let first = lab.node(1);
    let second = lab.node(2);
    for (name, files, bytes) in VOLUMES {
        let result = |what: &str| format!("volumes.{name}.{what}");
        first.ctl(&["volume", "create", name])?;
        fill(&data_dir(first, name), files, bytes)?;
        let tar_seconds = time_tar(first, second, name)?;
        results.add(&result("tar"), "s", vec![tar_seconds]);
        let (seconds, memory) = timed_move(manager, [first, second], name)?;
        results.add(&result("move"), "s", vec![seconds]);
        results.overhead(&result("move"), &result("tar"));
        results.add(&result("memory"), "MiB", vec![memory]);
        let down = downtime(manager, [second, first], (name, files, bytes))?;
        results.add(&result("downtime"), "s", vec![down]);
        manager.ctl(&["service", "rm", name])?;
    }
    Ok(())
}

fn data_dir(node: &Node, volume: &str) -> PathBuf {
    node.state_dir().join(format!("volumes/{volume}/data"))
}

fn file_path(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("{}/{number}", number / 1000))
}

fn fill(dir: &Path, files: usize, bytes: usize) -> Result<()> {
    let block = vec![1_u8; bytes.min(1 << 20)];
    for number in 0..files {
        if number % 1000 == 0 {
            std::fs::create_dir(dir.join((number / 1000).to_string()))?;
        }
        let file = File::create(file_path(dir, number))?;
        for offset in (0..bytes).step_by(block.len()) {
            file.write_all_at(&block, offset as u64)?;
        }
    }
    sync(dir)?;
    std::thread::sleep(FILE_AGE_MIN);
    Ok(())
}

/// Changes every hundredth page. A file that is smaller than a page counts as one page.
fn change_one_percent(dir: &Path, files: usize, bytes: usize) -> Result<()> {
    let page = vec![2_u8; bytes.min(PAGE_BYTES)];
    let pages = bytes / page.len();
    for index in (0..files * pages).step_by(100) {
        let file = File::options().write(true).open(file_path(dir, index / pages))?;
        file.write_all_at(&page, (index % pages * page.len()) as u64)?;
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
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, output), stream)?;
        wait_for_success(tar)
    };
    tls::pipe(from, to, send, |stream| {
        let mut command = Command::new("tar");
        command.args(["--extract", "--file=-", "--directory"]).arg(&copy);
        let mut tar = command.stdin(Stdio::piped()).spawn()?;
        let mut input = tar.stdin.take().context("tar has no input")?;
        io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, stream), &mut input)?;
        drop(input);
        wait_for_success(tar)?;
        sync(&copy)
    })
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
fn timed_move(manager: &Node, [from, to]: [&Node; 2], volume: &str) -> Result<(f64, f64)> {
    let mut daemons = vec![];
    for node in [from, to] {
        let pid = node.pids_of("swarmd")?.into_iter().min().context("no daemon runs")?;
        daemons.push((node, pid, node.memory_kib(pid)?));
    }
    let start = Instant::now();
    let mut growth = 0_u64;
    let mut client = start_move(manager, volume, to)?;
    while client.try_wait()?.is_none() {
        for &(node, pid, before) in &daemons {
            growth = growth.max(node.memory_kib(pid)?.saturating_sub(before));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let seconds = start.elapsed().as_secs_f64();
    wait_for_success(client)?;
    Ok((seconds, growth as f64 / 1024.0))
}

/// The time from the end of a task that has changed 1 % of its volume until its successor runs.
fn downtime(
    manager: &Node,
    [from, to]: [&Node; 2],
    (name, files, bytes): (&str, usize, usize),
) -> Result<f64> {
    let create = format!(
        "service create --name {name} --stop-grace-period 10m --volume {name}:/data busybox:1 /bin/busybox sh -c"
    );
    manager.ctl(&[words(&create), vec![SCRIPT]].concat())?;
    std::thread::sleep(FILE_AGE_MIN);
    let old = data_dir(from, name);
    let new = data_dir(to, name);
    let old_hostname = std::fs::read(old.join("started"))?;
    let client = start_move(manager, name, to)?;
    let stopping = old.join("stopping");
    wait_for("the stop signal", || {
        Ok(if stopping.exists() { Ok(()) } else { Err(String::new()) })
    })?;
    change_one_percent(&old, files, bytes)?;
    std::fs::remove_file(stopping)?;
    let start = Instant::now();
    wait_for("the successor", || {
        let started = std::fs::read(new.join("started"))?;
        Ok(if started == old_hostname { Err(String::new()) } else { Ok(()) })
    })?;
    let seconds = start.elapsed().as_secs_f64();
    wait_for_success(client)?;
    Ok(seconds)
}
