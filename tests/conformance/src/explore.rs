//! Looks for unknown differences: runs random options and sequences of calls on both engines.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::Random;

use crate::action::Compose;
use crate::compare::{Difference, STATUS, compare, describe};
use crate::engine::Daemon;
use crate::files;
use crate::known::{Precedents, call};
use crate::run::Runner;
use crate::scenario::first_word;

/// The file of scenarios from which the options of containers are taken: each scenario tests one.
const OPTIONS_SUITE: &str = "fields";

/// Values that replace the numbers of an option.
const NUMBERS: [&str; 7] = ["-1", "0", "1", "2", "1000", "65536", "67108864"];

/// The steps of random sequences. Each call returns only after its change is complete, so that a
/// sequence has only one possible result. `start` appears twice to be chosen more often. In steps,
/// `::` selects values, `=> NAME` saves the answer, and `<> NAME` omits values equal to saved ones.
const CALLS: &[&str] = &[
    "POST /containers/box/start",
    "POST /containers/box/start",
    "POST /containers/box/stop?t=0",
    "POST /containers/box/restart?t=0",
    "POST /containers/box/pause",
    "POST /containers/box/unpause",
    "POST /containers/box/kill?signal=CONT",
    "POST /containers/box/rename?name=box2\nPOST /containers/box2/rename?name=box",
    r#"POST /containers/box/update {"Memory":134217728,"MemorySwap":-1}"#,
    r#"POST /containers/box/update {"NanoCpus":500000000}"#,
    r#"POST /containers/box/update {"CpuQuota":20000,"PidsLimit":50}"#,
    r#"POST /containers/box/update {"RestartPolicy":{"Name":"on-failure"}}"#,
    r#"POST /networks/n/connect {"Container":"box"}"#,
    r#"POST /networks/n/connect {"Container":"box","EndpointConfig":{"Aliases":["a"]}}"#,
    r#"POST /networks/n/disconnect {"Container":"box"}"#,
    r#"POST /networks/bridge/disconnect {"Container":"box"}"#,
    "POST /commit?container=box&repo=copy\nGET /images/copy/json :: Config",
    "GET /containers/box/changes",
    "GET /containers/box/archive?path=/data",
    "GET /containers/box/logs?stdout=1&stderr=1",
    "GET /containers/json?all=1 :: *.State *.Ports *.Mounts *.Labels",
    "probe box <> inside",
    "DELETE /networks/n",
    "POST /volumes/prune",
];

/// Tries one seed after the other for some time. Prints each new kind of difference with a scenario
/// that shows it.
pub fn explore(first_seed: u64, time: Duration) -> Result<()> {
    let start = Instant::now();
    let accepted = files::accepted()?;
    let precedents = Precedents::read()?;
    let options = options(&files::read(&format!("scenarios/{OPTIONS_SUITE}.txt"))?);
    let mut runners = [Runner::start(Daemon::Dockerd)?, Runner::start(Daemon::Swarmd)?];
    let mut run = |text: &str| {
        let scenario = &files::parse(OPTIONS_SUITE, text)?.scenarios[0];
        let [docker, ours] =
            runners.each_mut().map(|runner| runner.run(scenario, [Compose::Docker; 2]));
        let mut differences = compare(&docker?, &ours?);
        accepted.remove(&format!("{OPTIONS_SUITE}/{}", scenario.name), &mut differences);
        // After a different status, the states of the engines differ, so later steps are ignored.
        if let Some(index) = differences.iter().position(|difference| difference.fact == STATUS) {
            differences.truncate(index + 1);
        }
        let lines: Vec<&str> = scenario.steps.iter().map(|step| &*step.line).collect();
        let steps = lines.join("\n");
        differences.retain(|difference| !precedents.cover(&accepted, &steps, difference));
        anyhow::Ok(differences)
    };
    // Saves the answers for a plain container, which `<>` refers to. Differences in these answers
    // are ignored here, because the recorded scenarios cover them.
    run("== defaults\ndefaults")?;
    let mut kinds = HashSet::new();
    let mut seed = first_seed;
    while seed == first_seed || start.elapsed() < time {
        let text = generate(seed, &options);
        let mut differences = run(&text)?;
        differences.retain(|difference| kinds.insert(kind(difference)));
        if !differences.is_empty() {
            println!("{text}\nshows:\n{}", describe(&differences));
        }
        seed += 1;
    }
    let summary = format!("seeds {first_seed} to {}", seed - 1);
    ensure!(kinds.is_empty(), "{summary} show {} kinds of differences", kinds.len());
    println!("{summary} show no new differences");
    Ok(())
}

/// The options, as JSON, of the scenarios whose first step is `config FIELDS` or `host FIELDS`.
fn options(text: &str) -> Vec<String> {
    let scenarios = text.split("\n== ").filter_map(|scenario| scenario.lines().nth(1));
    let options = scenarios.filter_map(|line| match first_word(line) {
        ("config", fields) => Some(format!("{{{fields}}}")),
        ("host", fields) => Some(format!(r#"{{"HostConfig":{{{fields}}}}}"#)),
        _ => None,
    });
    // Omits placeholders, options that let a container end or disappear on its own, and real-time
    // limits, to which Docker's answer depends on the version of cgroups.
    let is_stable = |option: &String| {
        let words = ["${each}", "AutoRemove", "Cmd", "Entrypoint", "Healthcheck", "CpuRealtime"];
        !words.iter().any(|word| option.contains(word))
    };
    options.filter(is_stable).collect()
}

/// The text of a scenario that creates a container with 1 to 4 options, and makes 3 to 10 calls.
fn generate(seed: u64, options: &[String]) -> String {
    let mut random = Random::new(seed);
    let mut body = vec![];
    for _ in 0..=random.below(4) {
        let option = &options[random.below(options.len())];
        let number = NUMBERS[random.below(NUMBERS.len())];
        let is_changed = random.below(3) == 0;
        body.push(if is_changed { with_number(option, number) } else { option.clone() });
    }
    let mut lines = vec![
        format!("== seed {seed}"),
        "network n".to_owned(),
        format!("create box {}", body.join(" ")),
        "GET /containers/box/json <> created => last".to_owned(),
    ];
    for _ in 0..3 + random.below(8) {
        lines.push(CALLS[random.below(CALLS.len())].to_owned());
        lines.push("GET /containers/box/json <> last created running => last".to_owned());
    }
    lines.join("\n")
}

/// Replaces the first number that is the value of a field.
fn with_number(option: &str, number: &str) -> String {
    let is_in_number = |letter: char| letter.is_ascii_digit() || letter == '-';
    let starts = option.match_indices("\":").map(|(index, _)| index + 2);
    let mut parts = starts.map(|start| option.split_at(start));
    match parts.find(|(_, rest)| rest.starts_with(is_in_number)) {
        Some((before, rest)) => {
            format!("{before}{number}{}", rest.trim_start_matches(is_in_number))
        }
        None => option.to_owned(),
    }
}

/// Differences of the same kind probably have the same cause.
fn kind(difference: &Difference) -> String {
    if difference.fact == STATUS {
        let reasons = format!("{} {}", difference.docker, difference.ours)
            .replace(|letter: char| letter.is_ascii_digit(), "");
        let (_method, path) = call(&difference.step);
        format!("{path} {reasons}")
    } else {
        difference.fact.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_a_valid_scenario() {
        let options = options(&files::read("scenarios/fields.txt").unwrap());
        assert!(options.len() > 40, "{options:?}");
        assert_eq!(generate(1, &options), generate(1, &options));
        let after_title = "== seed 1\n".len();
        assert_ne!(generate(1, &options)[after_title..], generate(2, &options)[after_title..]);
        files::parse(OPTIONS_SUITE, &generate(1, &options)).unwrap();
    }

    #[test]
    fn only_a_number_is_replaced() {
        assert_eq!(with_number(r#"{"A":"1","B":-20}"#, "7"), r#"{"A":"1","B":7}"#);
        assert_eq!(with_number(r#"{"A":true}"#, "7"), r#"{"A":true}"#);
    }
}
