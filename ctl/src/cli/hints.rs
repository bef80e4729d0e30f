//! Advice for people who use a command, flag or value of Docker that has another name here.

use clap::Command;

/// Commands of Docker that `swarmctl` lacks, each with the subcommands to use instead, if any.
const MISSING_COMMANDS: [(&str, &[&str]); 6] = [
    ("bake", &["compose build"]),
    ("checkpoint", &[]),
    ("engine", &[]),
    ("imagetools", &["manifest"]),
    ("scout", &[]),
    ("trust", &["image sign", "image verify"]),
];

/// Commands that users guess, each with the one that does it.
const GUESSED_COMMANDS: [(&str, &str); 15] = [
    ("node activate", "node update --availability active NODE"),
    ("node cordon", "node update --availability pause NODE"),
    ("node drain", "node update --availability drain NODE"),
    ("node label", "node update --label-add KEY=VALUE NODE"),
    ("route add", "service update --route-add HOST SERVICE"),
    ("route create", "service update --route-add HOST SERVICE"),
    ("route rm", "service update --route-rm HOST SERVICE"),
    ("service restart", "service update --force SERVICE"),
    ("service start", "service scale SERVICE=1"),
    ("service stop", "service scale SERVICE=0"),
    ("swarmctl down", "stack rm STACK"),
    ("swarmctl plan", "deploy --plan"),
    ("swarmctl scale", "service scale SERVICE=2"),
    ("swarmctl undo", "rollback"),
    ("swarmctl up", "deploy"),
];

/// Pairs of a flag of `run` and its spelling for services. If a command only has the equivalent
/// with the suffix `-add`, the advice names that form.
const FLAG_PAIRS: [(&str, &str); 22] = [
    ("--add-host", "--host"),
    ("--cpus", "--limit-cpu"),
    ("--expose", "--publish"),
    ("--group-add", "--group"),
    ("--link", "--network"),
    ("--memory", "--limit-memory"),
    ("--memory-reservation", "--reserve-memory"),
    ("--net", "--network"),
    ("--network-alias", "--network name=NETWORK,alias=NAME"),
    ("--pids-limit", "--limit-pids"),
    ("--privileged", "--cap-add ALL"),
    ("--publish-all", "--publish"),
    ("--restart", "--restart-condition"),
    ("--rm", "--restart-condition none"),
    ("--stop-timeout", "--stop-grace-period"),
    ("--tmpfs", "--mount type=tmpfs,target=PATH"),
    ("-P", "--publish"),
    ("-e", "--env"),
    ("-h", "--hostname"),
    ("-l", "--label"),
    ("-m", "--limit-memory"),
    ("-p", "--publish"),
];

/// Words of Docker Compose, separated by spaces: commands that `swarmctl compose` lacks, and flags
/// that one or more of its commands lack.
const ONLY_IN_DOCKER_COMPOSE: &str = "attach bridge commit create events export pause publish \
    scale stats unpause volumes wait --all-resources --always-recreate-deps --ansi --attach \
    --attach-dependencies --compatibility --dry-run --environment --format --hash --menu \
    --no-attach --no-interpolate --no-normalize --no-start --output --parallel --print --profiles \
    --progress --remove-orphans --renew-anon-volumes --resolve-image-digests --timestamps \
    --variables --yes -V";

/// Returns advice for an unknown command or flag of `swarmctl compose`.
pub(crate) fn for_compose(word: &str) -> Option<String> {
    let advice = "use 'docker compose', which works with this node: export \
                  DOCKER_HOST=unix:///run/swarm/docker.sock";
    ONLY_IN_DOCKER_COMPOSE.split(' ').any(|known| known == word).then(|| advice.to_owned())
}

pub(crate) fn for_command(word: &str, parent: &Command) -> Option<String> {
    let typed = format!("{} {word}", parent.get_name());
    if let Some((_, actual)) = GUESSED_COMMANDS.iter().find(|(guess, _)| *guess == typed) {
        return Some(format!("use 'swarmctl {actual}'"));
    }
    let (_, equivalents) = MISSING_COMMANDS.iter().find(|(known, _)| *known == word)?;
    if equivalents.is_empty() {
        return Some(format!("there is no equivalent of 'docker {word}'"));
    }
    let commands = Vec::from_iter(equivalents.iter().map(|name| format!("'swarmctl {name}'")));
    Some(format!("use {}", commands.join(" and ")))
}

pub(crate) fn for_flag(flag: &str, command: &Command) -> Option<String> {
    let service_flag = FLAG_PAIRS.iter().find(|(of_run, _)| *of_run == flag).map(|(_, name)| *name);
    let run_flag =
        FLAG_PAIRS.iter().find(|(_, of_service)| *of_service == flag).map(|(name, _)| *name);
    // `docker update` changes containers, but `swarmctl update` changes the swarm. It is the only
    // `update` command with `--task-history-limit`.
    let is_swarm_update = command.get_name() == "update" && has_flag(command, "task-history-limit");
    if is_swarm_update && service_flag.is_some() {
        return Some("use 'swarmctl container update' for a container".to_owned());
    }
    let is_bandwidth = matches!(flag, "--network-receive-bps" | "--network-send-bps");
    if is_bandwidth && command.get_name() == "update" {
        let advice = "a container keeps its bandwidth limits: run a new one, or use 'swarmctl \
                      service update'";
        return Some(advice.to_owned());
    }
    // The flag itself may have an `-add` form, and a user can also give `run` a service flag.
    let mut equivalents = [service_flag.unwrap_or(flag)].into_iter().chain(run_flag);
    let spelling = equivalents.find_map(|equivalent| spelling_in(command, equivalent))?;
    Some(format!("use '{spelling}'"))
}

/// `equivalent`, a long flag with an optional value, as `command` has it: plain or with `-add`.
fn spelling_in(command: &Command, equivalent: &str) -> Option<String> {
    let (flag, value) = equivalent.split_at(equivalent.find(' ').unwrap_or(equivalent.len()));
    let name = flag.strip_prefix("--")?;
    let mut candidates = [name.to_owned(), format!("{name}-add")].into_iter();
    candidates.find(|long| has_flag(command, long)).map(|long| format!("--{long}{value}"))
}

fn has_flag(command: &Command, long: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == Some(long))
}

/// Returns advice for a restart policy of containers that was given as a restart condition.
pub(crate) fn for_restart_policy(value: &str) -> Option<String> {
    let equivalent = match value {
        "always" | "unless-stopped" => "--restart-condition any",
        "no" => "--restart-condition none",
        _ => return None,
    };
    Some(format!("use '{equivalent}'"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn advice_names_existing_equivalents_or_a_new_container() {
        let root = Cli::command();
        for equivalent in MISSING_COMMANDS.into_iter().flat_map(|(_, equivalents)| equivalents) {
            let mut command = &root;
            for name in equivalent.split(' ') {
                let next = command.find_subcommand(name);
                command = next.unwrap_or_else(|| panic!("{equivalent} does not exist"));
            }
        }
        for (_, actual) in GUESSED_COMMANDS {
            let line = format!("swarmctl {}", actual.replace("HOST", "example.com"));
            Cli::command().try_get_matches_from(line.split(' ')).unwrap();
        }
        let service = root.find_subcommand("service").unwrap();
        let create = service.find_subcommand("create").unwrap();
        for (run_flag, equivalent) in FLAG_PAIRS {
            let advice = for_flag(run_flag, create).unwrap_or_default();
            assert!(advice.contains(equivalent), "{run_flag}: {equivalent} does not exist");
        }
        let container = root.find_subcommand("container").unwrap();
        let advice = for_flag("--network-send-bps", container.find_subcommand("update").unwrap());
        assert!(advice.unwrap().contains("run a new one"));
    }
}
