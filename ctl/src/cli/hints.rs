//! Advice for people who use a command, flag or value of Docker that has another name here.

use clap::Command;

/// Commands of Docker that `swarmctl` lacks, each with the subcommand to use instead, if any.
const COMMANDS: [(&str, Option<&str>); 6] = [
    ("bake", Some("compose build")),
    ("checkpoint", None),
    ("engine", None),
    ("imagetools", Some("manifest")),
    ("scout", None),
    ("trust", None),
];

/// Pairs of a flag of `run` and its equivalent for services. If a command only has the equivalent
/// with the suffix `-add`, the advice names that form.
const FLAGS: [(&str, &str); 22] = [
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

/// Commands and flags of Docker Compose that `swarmctl compose` lacks, at least in some of its
/// commands.
const ONLY_IN_DOCKER_COMPOSE: &str = "attach bridge commit create events export pause publish scale stats unpause \
    volumes wait watch --all-resources --always-recreate-deps --ansi --attach --attach-dependencies \
    --compatibility --dry-run --environment --format --hash --menu --no-attach --no-interpolate \
    --no-normalize --no-start --output --parallel --print --profiles --progress --remove-orphans --renew-anon-volumes \
    --resolve-image-digests --timestamps --variables --watch --yes -V";

/// Returns advice for an unknown command or flag of `swarmctl compose`.
pub(crate) fn for_compose(word: &str) -> Option<String> {
    ONLY_IN_DOCKER_COMPOSE.split(' ').any(|known| known == word).then(|| {
        "use 'docker compose', which works with this node: export DOCKER_HOST=unix:///run/swarm/docker.sock"
            .to_owned()
    })
}

/// Returns advice for an unknown command.
pub(crate) fn for_command(word: &str) -> Option<String> {
    let (_, equivalent) = COMMANDS.iter().find(|(known, _)| *known == word)?;
    Some(match *equivalent {
        None => format!("there is no equivalent of 'docker {word}'"),
        Some(equivalent) => format!("use 'swarmctl {equivalent}'"),
    })
}

/// Returns advice for an unknown flag of `command`.
pub(crate) fn for_flag(flag: &str, command: &Command) -> Option<String> {
    let has_flag =
        |name: &str| command.get_arguments().any(|argument| argument.get_long() == Some(name));
    // `docker update` changes containers, but `swarmctl update` changes the swarm. It is the only
    // `update` command with `--task-history-limit`.
    let is_run_flag = FLAGS.iter().any(|(of_run, _)| *of_run == flag);
    if is_run_flag && command.get_name() == "update" && has_flag("task-history-limit") {
        return Some("use 'swarmctl container update' for a container".to_owned());
    }
    let is_bandwidth = matches!(flag, "--network-receive-bps" | "--network-send-bps");
    if is_bandwidth && command.get_name() == "update" {
        let advice = "a container keeps its bandwidth limits: run a new one, or use 'swarmctl service update'";
        return Some(advice.to_owned());
    }
    // `FLAGS` is searched in both directions, because a user can also give `run` a service flag.
    let service_flag =
        FLAGS.iter().find(|(of_run, _)| *of_run == flag).map_or(flag, |(_, of_service)| of_service);
    let run_flag = FLAGS.iter().find(|(_, of_service)| *of_service == flag).map(|(name, _)| *name);
    let equivalents = [service_flag].into_iter().chain(run_flag);
    let mut advice = equivalents.filter_map(|equivalent| {
        let (name, value) = equivalent.split_once(' ').unwrap_or((equivalent, ""));
        let name = name.strip_prefix("--")?;
        let names = [name.to_owned(), format!("{name}-add")];
        let name = names.into_iter().find(|name| has_flag(name))?;
        Some(format!("--{name} {value}"))
    });
    Some(format!("use '{}'", advice.next()?.trim_end()))
}

/// Returns advice for a restart policy of containers that was given as a restart condition.
pub(crate) fn for_value(value: &str) -> Option<String> {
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
    fn equivalents_exist() {
        let root = Cli::command();
        for (word, equivalent) in COMMANDS {
            let Some(equivalent) = equivalent else { continue };
            let mut command = &root;
            for name in equivalent.split(' ') {
                let next = command.find_subcommand(name);
                command = next.unwrap_or_else(|| panic!("{word}: {equivalent} does not exist"));
            }
        }
        let service = root.find_subcommand("service").unwrap();
        let create = service.find_subcommand("create").unwrap();
        for (word, equivalent) in FLAGS {
            let advice = for_flag(word, create).unwrap_or_default();
            assert!(advice.contains(equivalent), "{word}: {equivalent} does not exist");
        }
        let container = root.find_subcommand("container").unwrap();
        let advice = for_flag("--network-send-bps", container.find_subcommand("update").unwrap());
        assert!(advice.unwrap().contains("run a new one"));
    }
}
