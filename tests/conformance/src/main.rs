//! The program behind `cargo xtask record`. It records Docker's answers to scenarios. `--compare`
//! replays them on swarmd, `--explore` compares random ones, and `--proxies` concerns HTTP proxies.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use swarm_conformance::{explore, proxies, record, replay};

fn main() -> Result<()> {
    let owned_arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = owned_arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--proxies"] => proxies::record(),
        ["--proxies", "--explore", ref options @ ..] => run_explorer(options, proxies::explore),
        ["--explore", ref options @ ..] => run_explorer(options, explore),
        ["--compare"] => compare(""),
        ["--compare", prefix] => compare(prefix),
        ref names if !names.iter().any(|name| name.starts_with('-')) => record(names),
        _ => bail!(
            "usage: record [FILE...] | --compare [FILE/SCENARIO] | --proxies | [--proxies] \
             --explore [OPTION...]"
        ),
    }
}

fn compare(prefix: &str) -> Result<()> {
    let report = replay(prefix)?;
    println!("{}{} scenarios agree", report.failures.concat(), report.agreeing);
    ensure!(report.failures.is_empty(), "{} failures", report.failures.len());
    Ok(())
}

fn run_explorer(options: &[&str], explorer: fn(u64, Duration) -> Result<()>) -> Result<()> {
    let mut seed = 1;
    let mut seconds = 60;
    for option in options {
        let number =
            |text: &str| text.parse::<u32>().with_context(|| format!("{option} needs a number"));
        match option.split_once('=') {
            Some(("--seed", text)) => seed = number(text)?,
            Some(("--seconds", text)) => seconds = number(text)?,
            _ => bail!("unknown option {option:?}: valid are --seed=N and --seconds=N"),
        }
    }
    explorer(seed.into(), Duration::from_secs(seconds.into()))
}
