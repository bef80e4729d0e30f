//! Shell completion of commands, options and names of objects.

use clap::{Args, CommandFactory as _};
use clap_complete::env::Shells;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};
use ctl_client::error::Error;
use ctl_client::output;
use types::missing::NameKind;

use crate::cli::{Cli, Selection, names};

/// Print the script with which a shell completes commands and names
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl completion bash > ~/.local/share/bash-completion/completions/swarmctl
  swarmctl completion zsh >> ~/.zshrc
  swarmctl completion fish > ~/.config/fish/completions/swarmctl.fish

It takes effect in the next shell, in zsh after `compinit`. The packages and install.sh install it.")]
pub(crate) struct Completion {
    /// The shell
    #[arg(value_parser = ["bash", "zsh", "fish"])]
    shell: String,
}

impl Completion {
    pub(crate) fn run(self) -> Result<(), Error> {
        let shells = Shells::builtins();
        let shell = shells.completer(&self.shell).expect("clap has these shells");
        let mut script = vec![];
        shell.write_registration("COMPLETE", "swarmctl", "swarmctl", "swarmctl", &mut script)?;
        Ok(output::program(output::Stream::Stdout, &script)?)
    }
}

/// If a shell requests completion with the environment variable `COMPLETE`, responds and exits.
pub(crate) fn complete() {
    CompleteEnv::with_factory(|| with_name_completion(Cli::command())).complete();
}

/// Adds the names of existing objects to the arguments of a command and its subcommands.
fn with_name_completion(command: clap::Command) -> clap::Command {
    // The services of `compose` are those of a file.
    if command.get_name() == "compose" {
        return command;
    }
    // The help of `stack` omits the commands for people who come from Docker Swarm.
    let command = match command.get_name() {
        "stack" => command.mut_subcommands(|member| member.hide(false)),
        _ => command,
    };
    command
        .mut_args(|argument| {
            // Without a value name, clap shows the ID.
            let value_name = argument.get_value_names().and_then(<[_]>::first);
            let words = match (argument.get_id().as_str(), value_name) {
                ("context", _) => "context".to_owned(),
                ("name", Some(name)) if name == "HOST" => "route".to_owned(),
                (_, Some(name)) => name.to_lowercase(),
                (id, None) => id.to_owned(),
            };
            if words == "file" {
                return argument.value_hint(clap::ValueHint::AnyPath);
            }
            let Some(kinds) = words.split('|').map(NameKind::named).collect::<Option<Vec<_>>>()
            else {
                return argument;
            };
            argument.add(ArgValueCandidates::new(move || {
                // The arguments of this process are `--` and the line that the user is typing.
                let selection = Selection::of_partial_line(std::env::args_os().skip(2));
                let listed = crate::block_on(async { Ok(names::list(&kinds, &selection).await) });
                listed.into_iter().flatten().map(CompletionCandidate::new).collect()
            }))
        })
        .mut_subcommands(with_name_completion)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_commands_of_stacks_are_completed() {
        let root = with_name_completion(Cli::command());
        let mut members = root.find_subcommand("stack").unwrap().get_subcommands();
        assert!(!members.any(clap::Command::is_hide_set));
    }

    #[test]
    fn names_are_completed_in_commands_that_use_objects() {
        let root = with_name_completion(Cli::command());
        for (path, argument, is_completed) in [
            (&["service", "rm"][..], "services", true),
            (&["node", "update"], "node", true),
            (&["service", "create"], "network", true),
            (&["service", "create"], "name", false),
            (&["container", "rm"], "containers", true),
            (&["stack", "ps"], "name", true),
            (&["route", "logs"], "name", true),
            (&["exec"], "task", true),
            (&["logs"], "keys", true),
            (&["volume", "move"], "name", true),
        ] {
            let command = path.iter().fold(&root, |parent, name| {
                parent.find_subcommand(name).expect("the command exists")
            });
            let found = command
                .get_arguments()
                .find(|candidate| candidate.get_id() == argument)
                .unwrap_or_else(|| panic!("{path:?} has no argument {argument}"));
            let completer = found.get::<ArgValueCandidates>();
            assert_eq!(completer.is_some(), is_completed, "{path:?} {argument}");
        }
    }
}
