//! Unpacking images, pulling them, and transferring them between nodes. Each time is compared with
//! a floor, the least work that is needed: `tar`, or unpacking the layers without a registry.

use std::fs::File;
use std::io::{self, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flate2::read::GzDecoder;
use harness::registry::{LabRegistry, Settings};
use harness::{Lab, LabOptions, Node, Programs, image::write_layers, wait_for};
use image::{ImageStore, ImportChanges};
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::results::Results;

/// Layers of the pulled image, and the uncompressed size of each.
const LAYERS: usize = 5;
const LAYER_BYTES: u64 = 67 << 20;
/// Uncompressed size of the layer in the `unpack` measurement.
const SINGLE_LAYER_BYTES: u64 = 200 << 20;
const RUNS: usize = 3;
/// Layers that are unpacked at the same time, as by the daemon.
const PARALLEL_LAYERS: usize = 3;

/// Unpacks a layer with gzip and with zstd.
pub(crate) fn unpack(_: &Programs, results: &mut Results) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let plain = create_layers(dir.path(), 1, SINGLE_LAYER_BYTES)?.remove(0);
    for (name, suffix) in [("gzip", "gz"), ("zstd", "zst")] {
        let packed = PathBuf::from(format!("{}.{suffix}", plain.display()));
        let status = Command::new(name).args(["-q", "-k", "-f"]).arg(&plain).status();
        ensure!(status?.success(), "{name} failed");
        let mut ours = Vec::new();
        let mut floor = Vec::new();
        for run in 0..RUNS {
            let to = dir.path().join(format!("{name}-{run}"));
            std::fs::create_dir(&to)?;
            floor.push(seconds(|| {
                let tar = Command::new("tar")
                    .arg(format!("--{name}"))
                    .arg("-xf")
                    .args([&packed, Path::new("-C"), &to])
                    .status()?;
                ensure!(tar.success(), "tar failed");
                Ok(())
            })?);
            std::fs::remove_dir_all(&to)?;
            let store = ImageStore::open(&to, image::Options::default())?;
            ours.push(seconds(|| {
                let file = File::open(&packed)?;
                store.import(file, None, ImportChanges::default(), &mut |_| {})?;
                Ok(())
            })?);
            drop(store);
            std::fs::remove_dir_all(&to)?;
        }
        results.add(&format!("tar.{name}"), "s", floor);
        results.add(&format!("unpack.{name}"), "s", ours);
        results.overhead(&format!("unpack.{name}"), &format!("tar.{name}"));
    }
    Ok(())
}

/// Pulls an image from a registry, and runs it on four more nodes without the registry.
pub(crate) fn pull(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    let layers = create_layers(lab.dir(), LAYERS, LAYER_BYTES)?;
    let archive = lab.dir().join("image.tar");
    write_layers("large:1", &layers, &programs.web, &archive)?;
    let mut floor = Vec::new();
    for _ in 0..RUNS {
        floor.push(seconds(|| unpack_without_store(&layers, lab.dir()))?);
    }
    results.add("pull.floor", "s", floor);

    lab.form_swarm(1, 4)?; // One manager and four workers.
    let registry = LabRegistry::start(&lab, Settings::default())?;
    let name = registry.add("large:1", &archive)?;
    let manager = lab.node(0);
    let idle_kib = memory_kib(manager, "VmRSS")?;
    let mut times = Vec::new();
    let mut memory = Vec::new();
    let mut cpu = Vec::new();
    for run in 0..RUNS {
        if run > 0 {
            manager.ctl(&["image", "rm", &name])?;
        }
        let cpu_before = manager.cpu_time()?;
        times.push(seconds(|| {
            manager.ctl(&["image", "pull", "--quiet", &name])?;
            Ok(())
        })?);
        cpu.push((manager.cpu_time()? - cpu_before).as_secs_f64());
        let peak_kib = memory_kib(manager, "VmHWM")?;
        memory.push(peak_kib.saturating_sub(idle_kib) as f64 / 1024.0);
    }
    results.add("pull.image", "s", times);
    results.add("pull.memory", "MiB", memory);
    results.overhead("pull.image", "pull.floor");

    // Without the registry, the workers have to get the image from other nodes.
    drop(registry);
    let before = cpu_times(&lab)?;
    let create = ["service", "create", "-d", "--name", "large", "--mode", "global", &name];
    manager.ctl(&create)?;
    wait_for("the image on all nodes", || {
        let list = manager.ctl(&["service", "ls", "--format", "{{.Replicas}}"])?;
        Ok(if list.starts_with("5/5") { Ok(()) } else { Err(list) })
    })?;
    let after = cpu_times(&lab)?;
    let worker_cpu =
        before.iter().zip(&after).skip(1).map(|(before, after)| (*after - *before).as_secs_f64());
    results.add("pull.cpu", "s", cpu);
    results.add("peer_pull.cpu", "s", worker_cpu.collect());
    results.overhead("peer_pull.cpu", "pull.cpu");
    Ok(())
}

fn cpu_times(lab: &Lab) -> Result<Vec<Duration>> {
    lab.nodes().iter().map(Node::cpu_time).collect()
}

/// A size in the proc status of a node's daemon, such as `VmRSS`, or `VmHWM` for its peak so far.
pub(crate) fn memory_kib(node: &Node, field: &str) -> Result<u64> {
    let init = node.pid().context("the node is on")?;
    let daemon = node.pids_of("swarmd")?;
    let daemon = daemon.first().context("the daemon runs")?;
    // The node has its own PID namespace, whose /proc is reached through its init process.
    let status = std::fs::read_to_string(format!("/proc/{init}/root/proc/{daemon}/status"))?;
    let mut lines = status.lines().filter_map(|line| line.split_once(':'));
    let memory = lines
        .find(|(name, _)| *name == field)
        .and_then(|(_, value)| value.trim().strip_suffix(" kB"));
    Ok(memory.context("a process has memory")?.parse()?)
}

pub(crate) fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    // Dirty pages of earlier runs must not slow this run down.
    rustix::fs::sync();
    let start = Instant::now();
    work()?;
    Ok(start.elapsed().as_secs_f64())
}

/// Creates tar archives with files of this host.
fn create_layers(dir: &Path, count: usize, bytes: u64) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    collect_files(Path::new("/usr/lib"), &mut files)?;
    collect_files(Path::new("/usr/share"), &mut files)?;
    // A fixed order, which mixes large and small files.
    files.sort_by_key(|(path, _)| Sha256::digest(path.as_os_str().as_encoded_bytes()).to_vec());
    let mut files = files.into_iter();
    (0..count)
        .map(|number| {
            let path = dir.join(format!("layer-{number}.tar"));
            let mut archive = tar::Builder::new(File::create(&path)?);
            let mut written = 0;
            while written < bytes {
                let (file, size) = files.next().context("the host has too few files")?;
                let name = file.strip_prefix("/")?;
                archive.append_path_with_name(&file, name)?;
                written += size;
            }
            archive.into_inner()?.flush()?;
            Ok(path)
        })
        .collect()
}

fn collect_files(dir: &Path, files: &mut Vec<(PathBuf, u64)>) -> Result<()> {
    /// Larger files would make the layers too different.
    const SIZE_MAX: u64 = 8 << 20;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            collect_files(&entry.path(), files)?;
        } else if metadata.is_file() && metadata.len() < SIZE_MAX {
            files.push((entry.path(), metadata.len()));
        }
    }
    Ok(())
}

/// Decompresses, hashes and writes the layers without a registry and without an image store.
fn unpack_without_store(layers: &[PathBuf], dir: &Path) -> Result<()> {
    let queue = Mutex::new(layers.iter().enumerate());
    let to = dir.join("by-hand");
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..PARALLEL_LAYERS)
            .map(|_| {
                scope.spawn(|| {
                    loop {
                        let next = queue.lock().next();
                        let Some((number, layer)) = next else { return Ok(()) };
                        let packed = harness::image::packed(layer);
                        let file = BufReader::new(File::open(packed)?);
                        let mut reader =
                            HashingReader { inner: GzDecoder::new(file), hasher: Sha256::new() };
                        let to = to.join(number.to_string());
                        tar::Archive::new(&mut reader).unpack(to)?;
                        io::copy(&mut reader, &mut io::sink())?;
                        std::hint::black_box(reader.hasher.finalize());
                    }
                })
            })
            .collect();
        let results = threads.into_iter().map(|thread| thread.join().expect("no thread panics"));
        results.collect::<Result<()>>()
    })?;
    std::fs::remove_dir_all(to)?;
    Ok(())
}

struct HashingReader<R> {
    inner: R,
    hasher: Sha256,
}

impl<R: io::Read> io::Read for HashingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        self.hasher.update(&buf[..n]);
        Ok(n)
    }
}
