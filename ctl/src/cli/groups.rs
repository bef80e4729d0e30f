//! The lists of commands: one screen for `swarmctl --help`, and all for `swarmctl help all`.

use clap::Command;

/// A heading with its commands, separated by spaces. Tests check these names.
type Group = (&'static str, &'static str);

/// The commands with which the manual runs an application.
const MAIN_GROUPS: [Group; 3] = [
    ("Applications", "deploy rollback stack service logs exec secret route volume backup"),
    ("Machines", "init node upgrade update client context restore"),
    ("Health", "overview doctor dashboard events"),
];

const MAIN_AFTER_HELP: &str = "Examples:
  swarmctl init ssh://root@203.0.113.1   Install swarm on a server
  swarmctl deploy                        Deploy this directory's compose.yaml

Docker's commands, such as `run`, `ps` and `build`, work too.
`swarmctl help all` lists all commands. `swarmctl help COMMAND` explains one.";

/// All commands. The man pages recognize a heading by its last word, `Commands`.
const GROUPS: [Group; 6] = [
    ("Common Commands", "init node deploy rollback overview dashboard logs exec service stack"),
    (
        "Management Commands",
        "builder compose config container context image job manifest network plugin registry route secret \
         system volume",
    ),
    (
        "Swarm Commands",
        "backup client join join-token leave restore swarm token unlock unlock-key update upgrade",
    ),
    (
        "Container Commands",
        "attach commit cp create diff export kill pause port port-forward ps rename restart rm run \
         start stats stop top unpause wait",
    ),
    (
        "Image Commands",
        "build history images import load login logout pull push rmi save search tag",
    ),
    ("Diagnostic Commands", "completion debug docker-check doctor events info inspect version"),
];

pub(crate) fn with_main_commands(program: Command) -> Command {
    with_groups(program, &MAIN_GROUPS).after_help(MAIN_AFTER_HELP)
}

pub(crate) fn with_all_commands(program: Command) -> Command {
    with_groups(program, &GROUPS)
}

/// Replaces the help text of the program, because clap lists all commands under one heading.
fn with_groups(program: Command, groups: &[Group]) -> Command {
    let style = *program.get_styles().get_header();
    // Names in braces are placeholders of clap. `{style}` starts a style, and `{style:#}` ends it.
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for &(heading, names) in groups {
        let list = render_commands(&program, names);
        template += &format!("{style}{heading}:{style:#}\n{list}\n");
    }
    template += &format!("{style}Options:{style:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

/// Renders the commands in `names` with their descriptions, aligned and wrapped by clap.
fn render_commands(program: &Command, names: &'static str) -> String {
    let commands = names.split(' ').filter_map(|name| {
        let about = program.find_subcommand(name)?.get_about()?;
        Some(Command::new(name).about(about.clone()))
    });
    let mut group = Command::new("group")
        .subcommands(commands)
        .disable_help_subcommand(true)
        .help_template("{subcommands}");
    group.render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn main_commands_exist() {
        let program = Cli::command();
        for name in MAIN_GROUPS.iter().flat_map(|(_, names)| names.split(' ')) {
            assert!(program.find_subcommand(name).is_some(), "{name}");
        }
    }

    #[test]
    fn every_command_is_in_one_group() {
        let program = Cli::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands, "GROUPS must name each command once");
    }
}
