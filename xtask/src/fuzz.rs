//! `fuzz`: runs the fuzz targets with libFuzzer. Requires cargo-fuzz and a nightly compiler.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::build::{self, root};

const DEFAULT_SECONDS_PER_TARGET: u64 = 60;
/// libFuzzer's limits: the bytes of an input, the seconds for an input, and the memory.
const LIMITS: [&str; 3] = ["-max_len=65536", "-timeout=10", "-rss_limit_mb=2048"];

/// Runs one fuzz target, or all of them in sequence.
pub(crate) fn run(args: &[&str]) -> Result<()> {
    let (target, seconds) = match args {
        [] => (None, DEFAULT_SECONDS_PER_TARGET),
        ["--seconds", seconds] => (None, seconds.parse().context("--seconds")?),
        [target] => (Some(*target), DEFAULT_SECONDS_PER_TARGET),
        [target, "--seconds", seconds] => (Some(*target), seconds.parse().context("--seconds")?),
        _ => bail!("invalid arguments {args:?}: use [TARGET] [--seconds NUMBER]"),
    };
    if !build::succeeds_quietly(Command::new("cargo").args(["+nightly", "fuzz", "--version"])) {
        println!(
            "skipped: cargo-fuzz or a nightly compiler is not installed (cargo install cargo-fuzz; \
             rustup toolchain install nightly). The same targets run under cargo xtask test -p \
             swarm-fuzz-targets"
        );
        return Ok(());
    }
    let targets = target.map_or_else(all_targets, |name| Ok(vec![name.to_owned()]))?;
    for target in targets {
        println!("{target}: {seconds} s");
        // libFuzzer writes new inputs only to the first directory that it is given, so the corpus
        // in the repository stays unchanged.
        let corpus = root().join("tests/fuzz/corpus").join(&target);
        let new_inputs = root().join("target/fuzz-corpus").join(&target);
        std::fs::create_dir_all(&new_inputs).with_context(|| new_inputs.display().to_string())?;
        let mut fuzz = Command::new("cargo");
        fuzz.current_dir(root()).args(["+nightly", "fuzz", "run", "--fuzz-dir", "tests/fuzz"]);
        fuzz.arg(&target).args([&new_inputs, &corpus]).arg("--").args(LIMITS);
        build::run(fuzz.arg(format!("-max_total_time={seconds}")))?;
    }
    Ok(())
}

/// Names of all targets, which are the files in `tests/fuzz/fuzz_targets`.
fn all_targets() -> Result<Vec<String>> {
    let dir = root().join("tests/fuzz/fuzz_targets");
    let mut names: Vec<String> = std::fs::read_dir(&dir)
        .with_context(|| dir.display().to_string())?
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter_map(|file| file.strip_suffix(".rs").map(str::to_owned))
        .collect();
    names.sort();
    Ok(names)
}
