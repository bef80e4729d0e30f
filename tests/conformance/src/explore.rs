//! Looks for unknown differences: runs random options and sequences of calls on dockerd and swarmd.
//! Steps such as `defaults`, and saved answers such as `created`, come from `definitions.txt`.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::Random;

use crate::action::Compose;
use crate::compare::{Difference, STATUS, compare, describe};
use crate::engine::Daemon;
use crate::files;
use crate::known::{Precedents, method_and_path};
use crate::run::Runner;
use crate::scenario::first_word;

/// The file from which the options of containers are taken. Each scenario in it tests one option.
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
pub fn explore(first_seed: u64, duration: Duration) -> Result<()> {
    let start = Instant::now();
    let accepted = files::accepted()?;
    let precedents = Precedents::read()?;
    let options = parse_options(&files::read(&format!("scenarios/{OPTIONS_SUITE}.txt"))?);
    let mut runners = [Runner::start(Daemon::Dockerd)?, Runner::start(Daemon::Swarmd)?];
    let mut run = |text: &str| {
        let scenario = &files::parse(OPTIONS_SUITE, text)?.scenarios[0];
        let [docker, ours] =
            runners.each_mut().map(|runner| runner.run(scenario, Compose::ONLY_DOCKER));
        let mut differences = compare(&docker?, &ours?);
        accepted.remove_from(&format!("{OPTIONS_SUITE}/{}", scenario.name), &mut differences);
        // After a different status, the states of the engines differ, so later steps are ignored.
        if let Some(index) = differences.iter().position(|difference| difference.fact == STATUS) {
            differences.truncate(index + 1);
        }
        let lines: Vec<&str> = scenario.steps.iter().map(|step| &*step.line).collect();
        let steps = lines.join("\n");
        differences.retain(|difference| !precedents.covers(&accepted, &steps, difference));
        anyhow::Ok(differences)
    };
    // Saves the answers for a plain container, which `<>` refers to. Differences in these answers
    // are ignored here, because the recorded scenarios cover them.
    run("== defaults\ndefaults")?;
    let mut reported_kinds = HashSet::new();
    let mut seed = first_seed;
    // The first seed always runs, even if the start of the engines has used up the time.
    while seed == first_seed || start.elapsed() < duration {
        let text = generate(seed, &options);
        let mut differences = run(&text)?;
        differences.retain(|difference| reported_kinds.insert(kind(difference)));
        if !differences.is_empty() {
            println!("{text}\nshows:\n{}", describe(&differences));
        }
        seed += 1;
    }
    let summary = format!("seeds {first_seed} to {}", seed - 1);
    let count = reported_kinds.len();
    ensure!(count == 0, "{summary} show {count} kinds of differences");
    println!("{summary} show no new differences");
    Ok(())
}

/// The options, as JSON, of the scenarios whose first step is `config FIELDS` or `host FIELDS`.
fn parse_options(text: &str) -> Vec<String> {
    let first_steps = text.split("\n== ").filter_map(|scenario| scenario.lines().nth(1));
    let options = first_steps.filter_map(|line| match first_word(line) {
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
    let option_count = 1 + random.below(4);
    for _ in 0..option_count {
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
    let call_count = 3 + random.below(8);
    for _ in 0..call_count {
        lines.push(CALLS[random.below(CALLS.len())].to_owned());
        lines.push("GET /containers/box/json <> last created running => last".to_owned());
    }
    lines.join("\n")
}

/// Replaces the first number that is the value of a field.
fn with_number(option: &str, number: &str) -> String {
    let is_in_number = |character: char| character.is_ascii_digit() || character == '-';
    let starts = option.match_indices("\":").map(|(index, name_end)| index + name_end.len());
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
        // Without digits, messages that differ only in a number are of the same kind.
        let messages = format!("{} {}", difference.docker, difference.ours)
            .replace(|character: char| character.is_ascii_digit(), "");
        let (_method, path) = method_and_path(&difference.step);
        format!("{path} {messages}")
    } else {
        difference.fact.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_a_valid_scenario() {
        let options = parse_options(&files::read("scenarios/fields.txt").unwrap());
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
