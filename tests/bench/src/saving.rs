//! The time, space and pause that saving adds to a release, next to `cp -a` of the same data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use harness::disk::used_bytes;
use harness::image::ImageRecipe;
use harness::{HostOptions, Lab, LabOptions, Programs, run, words};

use crate::results::{Results, measure_seconds};

const RUNS: usize = 5;
const UNSAVED: &str = "--save-data none";

/// Like a database, `db` keeps changing one of its files.
const COMPOSE: &str = "
name: shop
services:
  db:
    image: busybox:1
    entrypoint: busybox sh -c 'while true; do date >> /data/log; sleep 0.1; done'
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.role==worker]}, update_config: {monitor: 0s}}
  migrate:
    image: busybox:1
    entrypoint: busybox echo RELEASE
    deploy: {mode: replicated-job}
volumes: {data: {}}
";

/// Room for the large volume, one copy of it, and the reserve of the disk.
const DISK_MIB: u32 = 28 << 10;
const LARGE_FILES: usize = 200_000;
const LARGE_BYTES: usize = 10 << 30;
/// A copy reads the files again that have changed just before it.
const SETTLING_TIME: Duration = Duration::from_secs(3);

struct Shop {
    lab: Lab,
    version: usize,
    pauses: Vec<f64>,
}

impl Shop {
    /// Returns the time of a release.
    fn release(&mut self, flags: &str) -> Result<f64> {
        self.version += 1;
        let file = self.lab.dir().join("compose.yaml");
        fs::write(&file, COMPOSE.replace("RELEASE", &self.version.to_string()))?;
        let mut deploy = self.lab.node(0).ctl_command(&words(&format!("deploy -q {flags} -f")));
        measure_seconds(|| {
            let output = run(deploy.arg(&file))?;
            if flags.is_empty() {
                let (_, rest) = output.split_once("paused for ").context("nothing was saved")?;
                self.pauses.push(rest.split(' ').next().unwrap_or_default().parse()?);
            }
            Ok(())
        })
    }

    fn data(&self) -> PathBuf {
        self.lab.node(1).state_dir().join("volumes/shop_data/data")
    }

    /// Writes the files with these numbers, a thousand in each directory.
    fn write(&self, numbers: impl Iterator<Item = usize>, bytes: usize) -> Result<()> {
        let content = vec![self.version as u8; bytes];
        for number in numbers {
            let dir = self.data().join((number / 1000).to_string());
            fs::create_dir_all(&dir)?;
            fs::write(dir.join(number.to_string()), &content)?;
        }
        sync(&self.data())?;
        std::thread::sleep(SETTLING_TIME);
        Ok(())
    }

    /// Returns the time of a copy that is as durable as that of a release.
    fn copy_with_cp(&self) -> Result<f64> {
        let copy = self.lab.node(1).state_dir().join("copy");
        let seconds = measure_seconds(|| {
            run(Command::new("cp").arg("-a").arg(self.data()).arg(&copy))?;
            sync(&copy)
        })?;
        fs::remove_dir_all(copy)?;
        sync(&self.data())?;
        Ok(seconds)
    }
}

fn sync(path: &Path) -> Result<()> {
    run(Command::new("sync").arg("--file-system").arg(path)).map(drop)
}

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let host = HostOptions { state_disk_mib: Some(DISK_MIB), ..HostOptions::default() };
    let mut lab = Lab::new(LabOptions { host, ..LabOptions::new(programs.clone()) })?;
    lab.form_swarm(1, 1)?;
    lab.load_image(&ImageRecipe::busybox())?;
    let mut shop = Shop { lab, version: 0, pauses: vec![] };
    shop.release(UNSAVED)?;
    measure_small(&mut shop, results)?;
    measure_large(&mut shop, results)?;
    results.add("saving.pause", "s", vec![shop.pauses.into_iter().fold(0.0, f64::max)]);
    Ok(())
}

/// All 100 MiB change between the releases.
fn measure_small(shop: &mut Shop, results: &mut Results) -> Result<()> {
    let [mut unsaved, mut saved, mut copied] = [vec![], vec![], vec![]];
    for _ in 0..RUNS {
        shop.write(0..100, 1 << 20)?;
        unsaved.push(shop.release(UNSAVED)?);
        saved.push(shop.release("")?);
        copied.push(shop.copy_with_cp()?);
    }
    results.add("saving.cp", "s", copied);
    results.add("saving.none", "s", unsaved);
    results.add("saving.release", "s", saved);
    results.add_difference("saving.release", "saving.none");
    Ok(())
}

/// One in a hundred files changes between the releases.
fn measure_large(shop: &mut Shop, results: &mut Results) -> Result<()> {
    let file_bytes = LARGE_BYTES / LARGE_FILES;
    shop.lab.node(0).try_run("volume trash --empty --force")?;
    shop.write(0..LARGE_FILES, file_bytes)?;
    results.add("saving.large.cp", "s", vec![shop.copy_with_cp()?]);
    results.add("saving.large.first", "s", vec![shop.release("")?]);
    let [mut seconds, mut percents] = [vec![], vec![]];
    for offset in 0..3 {
        shop.write((offset..LARGE_FILES).step_by(100), file_bytes)?;
        let before = used_bytes(&shop.data())?;
        seconds.push(shop.release("")?);
        percents.push(100.0 * (used_bytes(&shop.data())? - before) as f64 / LARGE_BYTES as f64);
    }
    results.add("saving.large.next", "s", seconds);
    results.add_ratio("saving.large.cp", "saving.large.next");
    results.add("saving.large.space", "%", percents);
    Ok(())
}
