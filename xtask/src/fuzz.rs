//! `fuzz`: runs the fuzz targets with libFuzzer. Requires cargo-fuzz and a nightly compiler.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::build::{root, run};

/// Default duration for each target.
const SECONDS_DEFAULT: u64 = 60;

/// Runs one fuzz target, or all of them in sequence.
pub(crate) fn fuzz(args: &[&str]) -> Result<()> {
    let (target, seconds) = match args {
        [] => (None, SECONDS_DEFAULT),
        ["--seconds", seconds] => (None, seconds.parse().context("--seconds")?),
        [target] => (Some(*target), SECONDS_DEFAULT),
        [target, "--seconds", seconds] => (Some(*target), seconds.parse().context("--seconds")?),
        _ => bail!("invalid arguments {args:?}: use [TARGET] [--seconds NUMBER]"),
    };
    if !succeeds(Command::new("cargo").args(["+nightly", "fuzz", "--version"])) {
        println!(
            "skipped: cargo-fuzz or a nightly compiler is not installed (cargo install cargo-fuzz; \
             rustup toolchain install nightly). The same targets run under cargo test -p \
             swarm-fuzz-targets"
        );
        return Ok(());
    }
    let targets = match target {
        Some(target) => vec![target.to_owned()],
        None => targets()?,
    };
    for target in targets {
        println!("{target}: {seconds} s");
        // libFuzzer writes new inputs only to the first directory that it is given, so the corpus
        // in the repository stays unchanged.
        let corpus = root().join("tests/fuzz/corpus").join(&target);
        let new_inputs = root().join("target/fuzz-corpus").join(&target);
        std::fs::create_dir_all(&new_inputs).with_context(|| new_inputs.display().to_string())?;
        run(Command::new("cargo")
            .current_dir(root())
            .args(["+nightly", "fuzz", "run", "--fuzz-dir", "tests/fuzz", &target])
            .args([&new_inputs, &corpus])
            .args(["--", "-max_len=65536", "-timeout=10", "-rss_limit_mb=2048"])
            .arg(format!("-max_total_time={seconds}")))?;
    }
    Ok(())
}

fn succeeds(command: &mut Command) -> bool {
    let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

/// Names of all targets, which are the files in `tests/fuzz/fuzz_targets`.
fn targets() -> Result<Vec<String>> {
    let dir = root().join("tests/fuzz/fuzz_targets");
    let mut names: Vec<String> = std::fs::read_dir(&dir)
        .with_context(|| dir.display().to_string())?
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter_map(|file| file.strip_suffix(".rs").map(str::to_owned))
        .collect();
    names.sort();
    Ok(names)
}
