//! Shell completion of commands, options and names of objects.

use std::process::{Command, Stdio};

use clap::CommandFactory as _;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};

use crate::cli::Cli;

/// Object types whose names are completed: the value name of arguments, the command that lists the
/// objects, and its output format.
const OBJECTS: [(&str, &str, &str); 9] = [
    ("SERVICE", "service ls", "{{.Name}}"),
    ("NODE", "node ls", "{{.Hostname}}"),
    ("NETWORK", "network ls", "{{.Name}}"),
    ("SECRET", "secret ls", "{{.Name}}"),
    ("CONFIG", "config ls", "{{.Name}}"),
    ("NAME", "context ls", "{{.Name}}"),
    ("CONTAINER", "container ls --all", "{{.Names}}"),
    ("PLUGIN", "plugin ls", "{{.Name}}"),
    ("VOLUME", "volume ls", "{{.Name}}"),
];

/// If a shell requests completion with the environment variable `COMPLETE`, responds and exits.
pub(crate) fn complete() {
    CompleteEnv::with_factory(|| with_name_completion(Cli::command())).complete();
}

/// Adds the names of existing objects to the arguments of a command and its subcommands.
fn with_name_completion(command: clap::Command) -> clap::Command {
    command
        .mut_args(|argument| {
            let value_name = argument.get_value_names().and_then(<[_]>::first);
            // `NAME` is also the value name for new objects, so only `--context` completes it.
            let names_new_object =
                value_name.is_some_and(|name| name == "NAME") && argument.get_id() != "context";
            let object = OBJECTS.iter().find(|(object_value_name, ..)| {
                value_name.is_some_and(|name| name == object_value_name)
            });
            match object {
                Some((_, list_command, format)) if !names_new_object => {
                    argument.add(ArgValueCandidates::new(|| list_names(list_command, format)))
                }
                Some(_) | None => argument,
            }
        })
        .mut_subcommands(with_name_completion)
}

/// The names of the objects that an `ls` command lists. Without a daemon there are none.
fn list_names(list_command: &str, format: &str) -> Vec<CompletionCandidate> {
    let Ok(program) = std::env::current_exe() else { return Vec::new() };
    let result = Command::new(program)
        .args(list_command.split(' '))
        .args(["--format", format])
        // With this variable, the child would complete a command line instead of listing.
        .env_remove("COMPLETE")
        .stderr(Stdio::null())
        .output();
    let Ok(output) = result else { return Vec::new() };
    String::from_utf8_lossy(&output.stdout).lines().map(CompletionCandidate::new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_in_commands_that_use_objects() {
        let root = with_name_completion(Cli::command());
        for (path, argument, is_completed) in [
            (&["service", "rm"][..], "services", true),
            (&["node", "update"], "node", true),
            (&["service", "create"], "network", true),
            (&["service", "create"], "name", false),
            (&["container", "rm"], "containers", true),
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
