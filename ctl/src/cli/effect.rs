//! Tells the commands that need a quorum to succeed.
//!
//! The managers confirm no write without a quorum. But a command can conclude from an old state that
//! it has nothing to write. Therefore, such a command fails at its end unless a quorum has confirmed
//! one of its answers.

use clap::ArgMatches;

/// The commands, and groups of commands, that only manage what the managers store. The others also
/// work on one machine, recover a lost quorum, or never skip their write.
const OF_SWARM: [&str; 15] = [
    "client",
    "config",
    "deploy",
    "job",
    "node",
    "registry",
    "rollback",
    "route",
    "secret",
    "service",
    "stack",
    "swarm update",
    "token",
    "update",
    "upgrade",
];

/// The members of these groups that store nothing. A new member counts as a change.
const READS: [&str; 10] =
    ["config", "exec", "history", "inspect", "logs", "ls", "plan", "ps", "services", "show"];

/// `command` is a full name, such as `swarmctl service create`.
pub(crate) fn needs_quorum(command: &str, arguments: &ArgMatches) -> bool {
    let name = command.trim_start_matches("swarmctl ");
    let (group, member) = name.split_once(' ').unwrap_or((name, ""));
    let is_plan = arguments.try_get_one("plan").is_ok_and(|flag| flag == Some(&true));
    (OF_SWARM.contains(&group) || OF_SWARM.contains(&name)) && !READS.contains(&member) && !is_plan
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn changes_need_a_quorum_unlike_reads_plans_and_its_recovery() {
        for (line, expected) in [
            ("update --autolock=false", true),
            ("swarm update --autolock=false", true),
            ("config rm motd", true),
            ("node reboot --all --if-required", true),
            ("deploy", true),
            ("deploy --plan", false),
            ("service rebalance --plan", false),
            ("stack config", false),
            ("service list", false),
            ("swarm advertise --all", false),
            ("init --force-new-cluster", false),
            ("leave --force", false),
        ] {
            let words = std::iter::once("swarmctl").chain(line.split(' '));
            let matches = crate::cli::Cli::command().try_get_matches_from(words).unwrap();
            let (command, arguments) = crate::selected_command(&matches);
            assert_eq!(needs_quorum(&command, arguments), expected, "{line}");
        }
    }
}
