//! Parses the command line. Boolean flags accept a value, as in Docker, and errors name the
//! equivalents of Docker's commands and flags.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory as _, Error, Subcommand as _};
use ctl_client::error::NOT_EXECUTED;
use ctl_client::flags::parse::boolean;
use ctl_local::container::TopCommand;

use crate::cli::groups::{with_all_commands, with_main_commands};
use crate::cli::{Cli, Program, hints};

/// Parses the arguments of this process. On errors, prints the reason and exits.
pub(crate) fn parse() -> ArgMatches {
    let arguments: Vec<_> = std::env::args_os().collect();
    parse_from(&arguments).unwrap_or_else(|error| {
        let words = arguments.iter().filter_map(|argument| argument.to_str());
        // The usual code 2 for a usage error could be mistaken for the exit code of the container.
        if error.use_stderr() && subcommand(words).get_name() == "run" {
            drop(error.print());
            std::process::exit(NOT_EXECUTED.into());
        }
        error.exit()
    })
}

fn parse_from(arguments: &[OsString]) -> Result<ArgMatches, Error> {
    if let Some(matches) = parse_for_containers(arguments) {
        return Ok(matches);
    }
    let parsed = with_boolean_values(Cli::command()).try_get_matches_from(arguments);
    parsed.map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            // Clap returns help as an error. It is rendered again from the unchanged flags, so that
            // it shows booleans without a value.
            let plain = with_main_commands(Cli::command()).try_get_matches_from(arguments);
            plain.err().filter(|help| help.kind() == error.kind()).unwrap_or(error)
        }
        // Clap's command `help` only knows the names of commands.
        ErrorKind::InvalidSubcommand if arguments.ends_with(&["help".into(), "all".into()]) => {
            let help = with_all_commands(Cli::command()).try_get_matches_from(["swarmctl", "-h"]);
            help.err().unwrap_or(error)
        }
        _ => with_advice(error, arguments),
    })
}

/// A fast path for top-level container commands such as `run`, `exec` and `ps`: building clap's
/// tree of all commands is slow. Returns `None` for other commands and on errors.
fn parse_for_containers(arguments: &[OsString]) -> Option<ArgMatches> {
    let name = arguments.get(1)?.to_str()?;
    if !TopCommand::has_subcommand(name) {
        return None;
    }
    with_boolean_values(Program::<TopCommand>::command()).try_get_matches_from(arguments).ok()
}

/// Lets all boolean flags accept a value, such as `--force=true` and `-d=false`.
fn with_boolean_values(command: Command) -> Command {
    command
        .mut_args(|argument| match argument.get_action() {
            ArgAction::SetTrue => {
                let defaults_to_true = argument.get_default_values().contains(&"true".into());
                argument
                    .action(ArgAction::Set)
                    .num_args(0..=1)
                    .require_equals(true)
                    .default_value(if defaults_to_true { "true" } else { "false" })
                    .default_missing_value("true")
                    .value_name("true|false")
                    .value_parser(boolean)
            }
            // Unlike the parser of clap, `boolean` accepts Docker's spellings, such as `1` and `F`.
            ArgAction::Set if takes_boolean_value(&argument) => argument.value_parser(boolean),
            _ => argument,
        })
        // Deferred, so that only the command that runs is changed: there are hundreds of flags.
        .mut_subcommands(|command| command.defer(with_boolean_values))
}

fn takes_boolean_value(argument: &Arg) -> bool {
    let values = argument.get_possible_values();
    let names = values.iter().map(|value| value.get_name());
    argument.get_action().takes_values() && names.eq(["true", "false"])
}

/// Replaces clap's suggestion of a similar word by advice, if the unknown word exists in Docker.
fn with_advice(mut error: Error, arguments: &[OsString]) -> Error {
    let (invalid_kind, suggestion_kind) = match error.kind() {
        ErrorKind::InvalidSubcommand => {
            (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand)
        }
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, ContextKind::SuggestedArg),
        ErrorKind::InvalidValue => (ContextKind::InvalidValue, ContextKind::SuggestedValue),
        _ => return error,
    };
    let Some(ContextValue::String(word)) = error.get(invalid_kind).cloned() else { return error };
    let words = arguments.iter().filter_map(|argument| argument.to_str());
    let is_compose = words.clone().any(|argument| argument == "compose");
    let mut command = subcommand(words);
    // Clap's usage line contains the flag that it would suggest, which may be the opposite one.
    if error.kind() == ErrorKind::UnknownArgument {
        error.insert(ContextKind::Usage, ContextValue::StyledStr(command.render_usage()));
    }
    let advice = match error.kind() {
        ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument if is_compose => {
            hints::for_compose(&word)
        }
        ErrorKind::InvalidSubcommand => hints::for_command(&word, &command),
        ErrorKind::UnknownArgument => hints::for_flag(&word, &command),
        _ => hints::for_restart_policy(&word),
    };
    // Clap's tip to pass an unknown flag as an argument after `--` is never useful.
    error.remove(ContextKind::Suggested);
    if let Some(advice) = advice {
        error.remove(suggestion_kind);
        let advice = ContextValue::StyledStrs(vec![advice.into()]);
        error.insert(ContextKind::Suggested, advice);
    } else {
        keep_suggestion_for_typo(&mut error, suggestion_kind, &word);
    }
    error
}

/// Keeps a suggestion only if `word` looks like a typo of it: a prefix, one edit away, or different
/// in at most a third of the characters. Clap alone also suggests unrelated words.
fn keep_suggestion_for_typo(error: &mut Error, kind: ContextKind, word: &str) {
    let suggested = match error.remove(kind) {
        Some(ContextValue::String(name)) => vec![name],
        Some(ContextValue::Strings(names)) => names,
        _ => return,
    };
    let is_typo = |known: &String| {
        let distance = strsim::damerau_levenshtein(word, known);
        known.starts_with(word) || distance == 1 || distance * 3 <= known.len()
    };
    // Clap lists the most similar word last.
    if let Some(known) = suggested.into_iter().rfind(is_typo) {
        error.insert(kind, ContextValue::String(known));
    }
}

/// The subcommand that `arguments` select.
fn subcommand<'a>(arguments: impl Iterator<Item = &'a str>) -> Command {
    arguments.fold(Cli::command().bin_name("swarmctl"), |command, argument| {
        let Some(child) = command.find_subcommand(argument) else { return command };
        let path = format!("{} {}", command.get_bin_name().unwrap_or_default(), child.get_name());
        child.clone().bin_name(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split(line: &str) -> Vec<OsString> {
        line.split(' ').map(OsString::from).collect()
    }

    fn parse_line(line: &str) -> Result<ArgMatches, Error> {
        parse_from(&split(&format!("swarmctl {line}")))
    }

    #[test]
    fn commands_for_containers_are_parsed_as_in_the_whole_program() {
        for line in ["run --rm=true -e A=1 -e B web sh -c x", "ps -a --stale", "exec -it c sh"] {
            let words = split(&format!("swarmctl {line}"));
            let whole = with_boolean_values(Cli::command()).try_get_matches_from(&words);
            assert_eq!(parse_for_containers(&words), Some(whole.unwrap()), "{line}");
        }
    }

    #[test]
    fn every_boolean_flag_accepts_a_value() {
        fn check(parser: &mut Command, command: &Command, path: &str) -> usize {
            let mut count = 0;
            for argument in command.get_arguments() {
                let long = argument.get_long().map(|long| format!("--{long}"));
                let short = argument.get_short().map(|short| format!("-{short}"));
                if matches!(argument.get_action(), ArgAction::SetTrue)
                    || takes_boolean_value(argument)
                {
                    for flag in long.into_iter().chain(short) {
                        check_flag(parser, &format!("{path} {flag}"));
                        count += 1;
                    }
                }
            }
            for child in command.get_subcommands() {
                count += check(parser, child, &format!("{path} {}", child.get_name()));
            }
            count
        }
        fn check_flag(parser: &mut Command, path_and_flag: &str) {
            let unrelated_errors = [
                ErrorKind::MissingRequiredArgument,
                ErrorKind::MissingSubcommand,
                ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
            ];
            for value in ["", "=true", "=false", "=1", "=F"] {
                let line = format!("{path_and_flag}{value}");
                let words = split(&line);
                let whole = parser.try_get_matches_from_mut(&words);
                if let Some(fast) = parse_for_containers(&words) {
                    assert_eq!(whole.as_ref().ok(), Some(&fast), "{line}");
                }
                if let Err(error) = whole {
                    assert!(unrelated_errors.contains(&error.kind()), "{line}: {error}");
                }
            }
        }
        let count = check(&mut with_boolean_values(Cli::command()), &Cli::command(), "swarmctl");
        assert!(count > 50, "only {count} flags were found");
        let error = parse_line("service update -d=maybe web").unwrap_err().to_string();
        assert!(error.contains("it must be true or false"), "{error}");
    }

    #[test]
    fn errors_have_tips_only_for_docker_equivalents_and_typos() {
        for (line, expected) in [
            ("run --limit-memory 1g web", "tip: use '--memory'"),
            ("run --host a:b web", "tip: use '--add-host'"),
            ("trust sign a", "tip: use 'swarmctl image sign' and 'swarmctl image verify'"),
            ("checkpoint ls", "tip: there is no equivalent of 'docker checkpoint'"),
            ("buildx bake", "tip: use 'swarmctl compose build'"),
            ("compose events", "tip: use 'docker compose'"),
            ("undo", "tip: use 'swarmctl rollback'"),
            ("scale web=2", "tip: use 'swarmctl service scale SERVICE=2'"),
            ("node drain n1", "tip: use 'swarmctl node update --availability drain NODE'"),
            ("route add a.example", "tip: use 'swarmctl service update --route-add HOST SERVICE'"),
            ("service update --env A=1 web", "Usage: swarmctl service update [OPTIONS] <SERVICE>"),
            ("service update --route a.example web", "tip: use '--route-add'"),
            ("compose up --menu", "DOCKER_HOST=unix://"),
            ("nde ls", "tip: a similar subcommand exists: 'node'"),
            ("service create --memory 1g web", "tip: use '--limit-memory'"),
            ("service create -m 1g web", "tip: use '--limit-memory'"),
            ("service create --cpus=2 web", "tip: use '--limit-cpu'"),
            ("service create --restart always web", "tip: use '--restart-condition'"),
            ("service update --publish 80:80 web", "tip: use '--publish-add'"),
            ("service update -e A=1 web", "tip: use '--env-add'"),
            ("service update --add-host a:b web", "tip: use '--host-add'"),
            ("service create --replica 2 web", "tip: a similar argument exists: '--replicas'"),
        ] {
            let error = parse_line(line).unwrap_err().to_string();
            assert!(error.contains(expected), "{line}: {error}");
            assert_eq!(error.matches("tip:").count(), 1, "{line}: {error}");
        }
        for line in ["foo", "service create --color red web", "node ls --size"] {
            let error = parse_line(line).unwrap_err().to_string();
            assert!(!error.contains("tip:"), "{line}: {error}");
        }
    }

    #[test]
    fn stale_is_accepted_at_every_level() {
        for (line, expected) in [
            ("--stale service ls", true),
            ("service --stale ls", true),
            ("service ls --stale", true),
            ("service ls --stale=false", false),
            ("service ls", false),
            // After the image, a flag belongs to the command of the container.
            ("run web:1 --stale", false),
        ] {
            assert_eq!(parse_line(line).unwrap().get_flag("stale"), expected, "{line}");
        }
    }

    #[test]
    fn every_wait_has_a_timeout() {
        fn check(command: &Command) {
            let has = |name: &str| command.get_arguments().any(|flag| flag.get_id() == name);
            assert!(!has("wait") || has("wait_timeout"), "{}", command.get_name());
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    fn help_of(line: &str) -> String {
        let help = parse_line(line).unwrap_err();
        assert_eq!(help.exit_code(), 0, "{line}: {help}");
        help.to_string()
    }

    #[test]
    fn help_fits_one_screen() {
        let help = help_of("--help");
        assert!(help.contains("<COMMAND>\n\nApplications:\n  deploy "), "{help}");
        assert_eq!(help_of("-h"), help);
        assert_eq!(help_of("help"), help);
        assert_eq!(parse_from(&split("swarmctl")).unwrap_err().to_string(), help);
        // The width of the terminal on which the tests run must not count.
        let screen = with_main_commands(Cli::command()).term_width(80).render_help().to_string();
        assert!(screen.lines().count() <= 45, "{screen}");
        assert!(screen.lines().all(|line| line.len() <= 80), "{screen}");
    }

    #[test]
    fn help_all_lists_each_command_and_help_explains_it() {
        let all = help_of("help all");
        assert_eq!(help_of("--context lab help all"), all);
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            assert!(all.contains(&format!("\n  {name} ")), "{name}: {all}");
        }
        for name in ["run", "backup", "service update", "stack deploy"] {
            assert_eq!(help_of(&format!("help {name}")), help_of(&format!("{name} --help")));
        }
        for line in ["help nonsense", "help run web", "help service all"] {
            assert_eq!(parse_line(line).unwrap_err().exit_code(), 2, "{line}");
        }
    }

    #[test]
    fn help_shows_boolean_flags_without_a_value() {
        let help = parse_line("node rm --help").unwrap_err().to_string();
        assert!(help.contains("--force") && !help.contains("--force["), "{help}");
    }
}
