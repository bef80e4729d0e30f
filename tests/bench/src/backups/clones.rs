//! The backup of one large file that keeps changing, on the file systems that can clone it.

use std::fs::File;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, Result};
use harness::backups::Storage;
use harness::disk::{FileSystem, used_bytes};
use harness::image::ImageRecipe;
use harness::{HostOptions, Lab, LabOptions, Node, Programs, busybox, words};

use crate::results::Results;

const FILE_MIB: u32 = 10 << 10;
/// A copy that is no clone does not fit.
const DISK_MIB: u32 = 16 << 10;
/// Writes ten pages of 8 KiB per second, at random places all over the file.
const WRITER: &str = "while sleep 0.1; do \
    dd if=/dev/urandom of=/data/table bs=8k count=1 seek=$((RANDOM * 40)) conv=notrunc 2>/dev/null; done";
/// The writes during a backup fragment the file, which slows the next clone.
const BACKUPS: usize = 2;
const SAMPLE_PERIOD: Duration = Duration::from_secs(2);

pub(super) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    for (name, state_file_system) in [("xfs", FileSystem::Xfs), ("btrfs", FileSystem::Btrfs)] {
        let host = HostOptions {
            state_disk_mib: Some(DISK_MIB),
            state_file_system,
            ..HostOptions::default()
        };
        let mut lab = Lab::new(LabOptions { host, ..LabOptions::new(programs.clone()) })?;
        lab.form_swarm(1, 0)?;
        lab.load_image(&ImageRecipe::busybox())?;
        let storage = Storage::start(&lab)?.context("restic or the S3 server is missing")?;
        storage.set_up(&lab)?;
        let node = lab.node(0);
        start_writer(node)?;
        let before = used_bytes(&node.state_dir())?;
        let mut highest = before;
        let mut pauses = vec![];
        let mut snapshot = String::new();
        for round in 0..BACKUPS {
            node.try_run(if round == 0 {
                "service update -d --backup every=24h db"
            } else {
                "backup run -d db"
            })?;
            let previous = snapshot.clone();
            while snapshot == previous {
                std::thread::sleep(SAMPLE_PERIOD);
                highest = highest.max(used_bytes(&node.state_dir())?);
                let error = column(node, "Error")?;
                anyhow::ensure!(error.is_empty(), error);
                snapshot = column(node, "Snapshot")?;
            }
            pauses.push(column(node, "Pause")?.trim_end_matches(" s").parse()?);
        }
        let percent = 100.0 * ((highest - before) >> 20) as f64 / f64::from(FILE_MIB);
        results.add(&format!("backups.{name}.pause"), "s", pauses);
        results.add(&format!("backups.{name}.space"), "%", vec![percent]);
    }
    Ok(())
}

fn start_writer(node: &Node) -> Result<()> {
    node.try_run("volume create data")?;
    let mut file = File::create(node.state_dir().join("volumes/data/data/table"))?;
    // The content only matters to restic, whose time is not measured.
    let block = vec![0; 1 << 20];
    for _ in 0..FILE_MIB {
        file.write_all(&block)?;
    }
    file.sync_all()?;
    let create = words("service create --name db --volume data:/data busybox:1");
    node.ctl(&[create, vec![busybox::PROGRAM, "sh", "-c", WRITER]].concat()).map(drop)
}

/// A column of `backup ls` for the service; empty before it has a row.
fn column(node: &Node, name: &str) -> Result<String> {
    let rows = node.try_run(&format!("backup ls --format {{{{.Name}}}}={{{{.{name}}}}}"))?;
    Ok(rows.lines().find_map(|row| row.strip_prefix("db.1=")).unwrap_or_default().to_owned())
}
