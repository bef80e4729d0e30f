//! Unpacking images, pulling them, and transferring them between nodes. Each time is compared with
//! a floor, the least work that is needed: `tar`, or unpacking the layers without a registry.

use std::fs::File;
use std::io::{self, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flate2::read::GzDecoder;
use harness::registry::{LabRegistry, Settings};
use harness::{Lab, LabOptions, Node, Programs, image::write_layers, wait_for};
use image::{ImageStore, ImportChanges};
use oci::{Digest, Hasher};
use parking_lot::Mutex;

use crate::results::{Results, measure_seconds};

const PULLED_LAYERS: usize = 5;
/// Uncompressed size of each layer of the pulled image.
const LAYER_BYTES: u64 = 67 << 20;
/// Uncompressed size of the layer in the `unpack` measurement.
const SINGLE_LAYER_BYTES: u64 = 200 << 20;
const RUNS: usize = 3;
/// Layers that are unpacked at the same time, as by the daemon.
const PARALLEL_LAYERS: usize = 3;

pub(crate) fn unpack(_: &Programs, results: &mut Results) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let uncompressed_layer = create_layers(dir.path(), 1, SINGLE_LAYER_BYTES)?.remove(0);
    for (compressor, suffix) in [("gzip", "gz"), ("zstd", "zst")] {
        let packed = PathBuf::from(format!("{}.{suffix}", uncompressed_layer.display()));
        let status =
            Command::new(compressor).args(["-q", "-k", "-f"]).arg(&uncompressed_layer).status();
        ensure!(status?.success(), "{compressor} failed");
        let mut store_seconds = Vec::new();
        let mut tar_seconds = Vec::new();
        for run in 0..RUNS {
            let target_dir = dir.path().join(format!("{compressor}-{run}"));
            std::fs::create_dir(&target_dir)?;
            tar_seconds.push(seconds_after_sync(|| {
                let tar = Command::new("tar")
                    .arg(format!("--{compressor}"))
                    .arg("-xf")
                    .arg(&packed)
                    .arg("-C")
                    .arg(&target_dir)
                    .status()?;
                ensure!(tar.success(), "tar failed");
                Ok(())
            })?);
            std::fs::remove_dir_all(&target_dir)?;
            let store = ImageStore::open(&target_dir, image::Options::default())?;
            let import = || {
                let changes = ImportChanges::default();
                Ok(store.import(File::open(&packed)?, None, changes, &mut |_progress| {})?)
            };
            store_seconds.push(seconds_after_sync(import)?);
            drop(store);
            std::fs::remove_dir_all(&target_dir)?;
        }
        results.add(&format!("tar.{compressor}"), "s", tar_seconds);
        results.add(&format!("unpack.{compressor}"), "s", store_seconds);
        results.add_overhead(&format!("unpack.{compressor}"), &format!("tar.{compressor}"));
    }
    Ok(())
}

/// Pulls an image from a registry, and runs it on four more nodes without the registry.
pub(crate) fn pull(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    let layers = create_layers(lab.dir(), PULLED_LAYERS, LAYER_BYTES)?;
    let archive = lab.dir().join("image.tar");
    write_layers("large:1", &layers, &programs.web, &archive)?;
    let floor = (0..RUNS).map(|_| seconds_after_sync(|| unpack_without_store(&layers, lab.dir())));
    results.add("pull.floor", "s", floor.collect::<Result<_>>()?);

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
            manager.ctl(&["image", "rm", &name])?; // The previous run has pulled it.
        }
        let cpu_before = manager.cpu_time()?;
        times.push(seconds_after_sync(|| manager.ctl(&["image", "pull", "--quiet", &name]))?);
        cpu.push((manager.cpu_time()? - cpu_before).as_secs_f64());
        let peak_kib = memory_kib(manager, "VmHWM")?;
        memory.push(peak_kib.saturating_sub(idle_kib) as f64 / 1024.0);
    }
    results.add("pull.image", "s", times);
    results.add("pull.memory", "MiB", memory);
    results.add_overhead("pull.image", "pull.floor");

    drop(registry); // Without the registry, the workers have to get the image from other nodes.
    let before = cpu_times(&lab)?;
    let create = ["service", "create", "-d", "--name", "large", "--mode", "global", &name];
    manager.ctl(&create)?;
    wait_for("the image on all nodes", || {
        let list = manager.ctl(&["service", "ls", "--format", "{{.Replicas}}"])?;
        Ok(if list.starts_with("5/5") { Ok(()) } else { Err(list) }) // All five nodes.
    })?;
    let after = cpu_times(&lab)?;
    let node_cpu = before.iter().zip(&after).map(|(start, end)| (*end - *start).as_secs_f64());
    let worker_cpu = node_cpu.skip(1); // The first node is the manager.
    results.add("pull.cpu", "s", cpu);
    results.add("peer_pull.cpu", "s", worker_cpu.collect());
    results.add_overhead("peer_pull.cpu", "pull.cpu");
    Ok(())
}

fn cpu_times(lab: &Lab) -> Result<Vec<Duration>> {
    lab.nodes().iter().map(Node::cpu_time).collect()
}

/// A size in the proc status of a node's daemon, such as `VmRSS`, or `VmHWM` for its peak so far.
pub(crate) fn memory_kib(node: &Node, field: &str) -> Result<u64> {
    let init = node.pid().context("the node is on")?;
    let daemon = *node.pids_of("swarmd")?.first().context("the daemon runs")?;
    // The node has its own PID namespace, whose /proc is reached through its init process.
    status_kib(&format!("/proc/{init}/root/proc/{daemon}/status"), field)
}

/// A size in the status file of a process, whose lines have the form `VmRSS:   1234 kB`.
pub(crate) fn status_kib(path: &str, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(path)?;
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    let number = value.and_then(|text| text.trim().strip_suffix(" kB"));
    Ok(number.context("a process has memory")?.parse()?)
}

pub(crate) fn seconds_after_sync<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    rustix::fs::sync(); // Dirty pages of earlier runs must not slow this run down.
    measure_seconds(work)
}

/// Creates tar archives with files of this host.
fn create_layers(dir: &Path, count: usize, bytes: u64) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    collect_files(Path::new("/usr/lib"), &mut files)?;
    collect_files(Path::new("/usr/share"), &mut files)?;
    // A fixed order, which mixes large and small files.
    files.sort_by_key(|(path, _)| Digest::of(path.as_os_str().as_encoded_bytes()));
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

/// Adds the path and the size of each regular file below `dir` to `files`.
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
    let target_dir = dir.join("by-hand");
    let unpack_queued = || -> Result<()> {
        loop {
            let next = queue.lock().next(); // A separate statement releases the lock at once.
            let Some((number, layer)) = next else { return Ok(()) };
            unpack_layer(layer, &target_dir.join(number.to_string()))?;
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..PARALLEL_LAYERS).map(|_| scope.spawn(unpack_queued)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("no thread panics"))
    })?;
    Ok(std::fs::remove_dir_all(&target_dir)?)
}

/// Unpacks and hashes the gzip file that `write_layers` has left beside a layer.
fn unpack_layer(layer: &Path, layer_dir: &Path) -> Result<()> {
    let file = BufReader::new(File::open(harness::image::packed(layer))?);
    let mut reader = HashingReader { inner: GzDecoder::new(file), hasher: Hasher::default() };
    tar::Archive::new(&mut reader).unpack(layer_dir)?;
    io::copy(&mut reader, &mut io::sink())?; // The hash also covers the padding of the archive.
    std::hint::black_box(reader.hasher.finish());
    Ok(())
}

struct HashingReader<R> {
    inner: R,
    hasher: Hasher,
}

impl<R: io::Read> io::Read for HashingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.hasher.update(&buf[..count]);
        Ok(count)
    }
}
