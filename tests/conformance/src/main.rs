//! The program behind `cargo xtask record`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use swarm_conformance::{explore, proxies, record, replay};

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--proxies"] => proxies::record(),
        ["--proxies", "--explore", ref options @ ..] => run_explorer(options, proxies::explore),
        ["--explore", ref options @ ..] => run_explorer(options, explore),
        ["--compare"] => compare(""),
        ["--compare", pattern] => compare(pattern),
        ref names if !names.iter().any(|name| name.starts_with('-')) => record(names),
        _ => bail!(
            "usage: record [FILE...] | --compare [FILE/SCENARIO] | --proxies | [--proxies] --explore [OPTION...]"
        ),
    }
}

fn compare(pattern: &str) -> Result<()> {
    let report = replay(pattern)?;
    println!("{}{} scenarios agree", report.failures.concat(), report.agreeing);
    ensure!(report.failures.is_empty(), "{} failures", report.failures.len());
    Ok(())
}

fn run_explorer(options: &[&str], explore: fn(u64, Duration) -> Result<()>) -> Result<()> {
    let mut seed = 1;
    let mut seconds = 60;
    for option in options {
        let (setting, text) = match option.split_once('=') {
            Some(("--seed", text)) => (&mut seed, text),
            Some(("--seconds", text)) => (&mut seconds, text),
            _ => bail!("unknown option {option:?}: valid are --seed=N and --seconds=N"),
        };
        *setting = text.parse::<u32>().with_context(|| format!("{option} needs a number"))?;
    }
    explore(seed.into(), Duration::from_secs(seconds.into()))
}
