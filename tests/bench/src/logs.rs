//! A container that logs one gigabyte, compared with writing the same bytes to a file.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::busybox::PROGRAM as BUSYBOX;
use harness::{Node, Programs, wait_for};
use runtime::log::{Reader, Start, Stream};
use runtime::state::{EXIT_FILE, STATE_FILE};

use crate::images::memory_kib;
use crate::results::Results;
use crate::{SwarmSize, busybox_swarm};

/// Length of a line with its line break.
const LINE_BYTES: usize = 128;
/// Size of the file that the container prints [`REPEATS`] times.
const FILE_BYTES: usize = 64 << 20;
const REPEATS: usize = 16;
const RUNS: usize = 3;

/// Measures the time between the first and the last line, while a client requests the logs and does
/// not read them. Fails if a line is missing.
pub(crate) fn one_gigabyte(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = busybox_swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let mut line = [b'x'; LINE_BYTES];
    line[LINE_BYTES - 1] = b'\n';
    let lines = line.repeat(FILE_BYTES / LINE_BYTES);
    let data = lab.dir().join("data");
    std::fs::create_dir(&data)?;
    std::fs::write(data.join("lines"), &lines)?;
    let mut rates = Vec::new();
    let mut file_rates = Vec::new();
    let mut memory = Vec::new();
    for run in 0..RUNS {
        file_rates.push(mb_per_second(write_file(&lines, &lab.dir().join("copy"))?));
        let (time, additional_kib) = log_lines(lab.node(0), &format!("writer{run}"), &data)?;
        rates.push(mb_per_second(time));
        memory.push(additional_kib as f64 / 1024.0);
    }
    results.add("logs.floor", "MB/s", file_rates);
    results.add("logs.rate", "MB/s", rates);
    results.add("logs.memory", "MiB", memory);
    Ok(())
}

/// Logs all lines. Returns the time, and the additional memory of the daemon meanwhile in KiB.
fn log_lines(node: &Node, name: &str, data: &Path) -> Result<(Duration, u64)> {
    let numbers: Vec<String> = (0..REPEATS).map(|number| number.to_string()).collect();
    let script = format!(
        "until [ -e /data/{name} ]; do {BUSYBOX} sleep 0.1; done
         for i in {}; do {BUSYBOX} cat /data/lines; done",
        numbers.join(" ")
    );
    let mount = format!("type=bind,source={},target=/data", data.display());
    let flags = "service create --detach --restart-condition none --log-driver local \
                 --log-opt max-size=1g --log-opt max-file=3";
    let mut create = harness::words(flags);
    create.extend(["--name", name, "--mount", &mount, "busybox:1", BUSYBOX, "sh", "-c", &script]);
    node.ctl(&create)?;
    let dir = wait_for("the container", || {
        let id = node.ctl(&["service", "ps", "-q", "--no-trunc", name])?.trim().to_owned();
        let dir = node.state_dir().join("worker/containers").join(&id);
        let is_created = !id.is_empty() && dir.join(STATE_FILE).exists();
        Ok(if is_created { Ok(dir) } else { Err(id) })
    })?;
    let mut stalled_client =
        node.ctl_command(&["service", "logs", "--follow", name]).stdout(Stdio::piped()).spawn()?;
    let idle_kib = memory_kib(node, "VmRSS")?;
    let mut peak_kib = idle_kib;
    File::create(data.join(name))?; // The script waits for this file before it prints.
    wait_for("the exit of the container", || {
        peak_kib = peak_kib.max(memory_kib(node, "VmRSS")?);
        let has_ended = dir.join(EXIT_FILE).exists();
        Ok(if has_ended { Ok(()) } else { Err("it runs".to_owned()) })
    })?;
    let time = logging_time(&dir.join("log"))?;
    stalled_client.kill()?;
    stalled_client.wait()?;
    node.ctl(&["service", "rm", name])?;
    Ok((time, peak_kib - idle_kib))
}

fn mb_per_second(time: Duration) -> f64 {
    (FILE_BYTES * REPEATS) as f64 / 1e6 / time.as_secs_f64()
}

fn write_file(lines: &[u8], path: &Path) -> Result<Duration> {
    /// The default size of a pipe.
    const CHUNK_BYTES: usize = 64 << 10;
    rustix::fs::sync();
    let start = Instant::now();
    let mut file = File::create(path)?;
    for _ in 0..REPEATS {
        for chunk in lines.chunks(CHUNK_BYTES) {
            file.write_all(chunk)?;
        }
    }
    let time = start.elapsed();
    std::fs::remove_file(path)?;
    rustix::fs::sync();
    Ok(time)
}

/// Time between the first and the last line.
fn logging_time(log_dir: &Path) -> Result<Duration> {
    let since_ns = 0;
    let mut reader = Reader::open(log_dir, Start::Oldest, since_ns)?;
    let mut first = None;
    let mut last = 0;
    let mut count = 0;
    while let Some(record) = reader.next()? {
        ensure!(record.stream == Stream::Stdout, "output was dropped");
        ensure!(record.text.len() + 1 == LINE_BYTES, "a line was changed");
        first.get_or_insert(record.timestamp_ns);
        last = record.timestamp_ns;
        count += 1;
    }
    let expected = FILE_BYTES / LINE_BYTES * REPEATS;
    ensure!(count == expected, "{count} of {expected} lines were logged");
    Ok(Duration::from_nanos(last - first.context("there are lines")?))
}
