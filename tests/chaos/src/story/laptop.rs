//! Types commands on the laptop of the playground, and keeps them as a script.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use harness::playground::{LAPTOP, Playground};
use harness::{Finished, Lab, LabOptions, Programs};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);
/// Each command has a shell of its own, and this file passes on its variables and functions.
const SESSION: &str = "set -a; [ ! -e ~/.story ] || . ~/.story; cd ~/forum 2> /dev/null
trap '{ export -p; declare -f; } > /root/.story' EXIT; set -e -o pipefail";

pub(super) struct Laptop {
    playground: Playground,
    dir: PathBuf,
    /// All commands with their times and output.
    transcript: File,
    script: String,
    epoch: Instant,
    is_aborted: Arc<AtomicBool>,
}

impl Laptop {
    pub(super) fn start(dir: &Path, epoch: Instant, is_aborted: Arc<AtomicBool>) -> Result<Self> {
        fs::create_dir_all(dir)?;
        Ok(Self {
            playground: Playground::start(Lab::new(LabOptions::new(Programs::find()?))?)?,
            dir: dir.to_owned(),
            transcript: File::create(dir.join("transcript.log"))?,
            script: String::new(),
            epoch,
            is_aborted,
        })
    }

    pub(super) fn lab(&self) -> &Lab {
        self.playground.lab()
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Ordering::Relaxed)
    }

    pub(super) fn script_bytes(&self) -> usize {
        self.script.len()
    }

    /// Adds a line to the script without running it.
    pub(super) fn note(&mut self, line: &str) {
        self.script += &format!("{line}\n");
        self.log(line);
    }

    pub(super) fn log(&mut self, text: &str) {
        let time = self.epoch.elapsed().as_secs_f64();
        drop(writeln!(self.transcript, "[{time:.1} s] {text}")); // No check depends on it.
    }

    /// Runs a command of the story, without a terminal.
    pub(super) fn enter(&mut self, command: &str) -> Result<Finished> {
        self.note(command);
        let finished = self.query(command)?;
        self.log(&format!("exit code {}\n{}", finished.code, finished.text()));
        Ok(finished)
    }

    /// Runs a command that does not belong in the script.
    pub(super) fn query(&mut self, command: &str) -> Result<Finished> {
        let [output, errors] = ["output", "errors"].map(|name| self.dir.join(name));
        let mut shell = self.playground.command(LAPTOP, "bash")?;
        shell.args(["-c", &format!("{SESSION}\n{command}")]).stdin(Stdio::null());
        let mut child =
            shell.stdout(File::create(&output)?).stderr(File::create(&errors)?).spawn()?;
        let start = Instant::now();
        let read = |path| fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        loop {
            if let Some(status) = child.try_wait()? {
                let code = status.code().unwrap_or(-1);
                return Ok(Finished { code, output: read(&output)?, errors: read(&errors)? });
            }
            if start.elapsed() > COMMAND_TIMEOUT || self.is_aborted() {
                child.kill()?;
                child.wait()?;
                bail!("`{command}` does not end: {}{}", read(&output)?, read(&errors)?);
            }
            self.playground.serve()?;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Stores the script and the logs of the daemons, and returns the script.
    pub(super) fn keep_files(&self) -> Result<&str> {
        fs::write(self.dir.join("script.sh"), &self.script)?;
        for (index, node) in self.lab().nodes()[..LAPTOP].iter().enumerate() {
            let copy = self.dir.join(format!("machine-{}.log", index + 1));
            fs::copy(node.dir().join("swarmd.log"), copy)?;
        }
        Ok(&self.script)
    }
}
