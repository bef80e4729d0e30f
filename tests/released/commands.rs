//! The commands and flags of a program, for comparison with those of the last release.

// Several crates include this file by its path, so it must name the path of its module too.
#[path = "compare.rs"]
mod compare;

/// Fails if the program lacks commands, flags or values that `tests/released/PROGRAM.txt` lists.
pub(crate) fn check(mut program: clap::Command) -> Result<(), String> {
    program.build(); // Propagates global flags, and numbers the positional arguments.
    let name = program.get_name().to_owned();
    let mut lines = vec![];
    collect(&program, &name, &mut lines);
    compare::check(&format!("{name}.txt"), lines)
}

/// Adds a line for the command `prefix`, and for each of its flags, values, arguments and
/// subcommands, such as `swarmctl logs --tail VALUE`.
fn collect(command: &clap::Command, prefix: &str, lines: &mut Vec<String>) {
    lines.push(prefix.to_owned());
    for argument in command.get_arguments().filter(|argument| argument.get_id() != "help") {
        collect_flags(argument, prefix, lines);
        if let Some(position) = argument.get_index() {
            let values_max = argument.get_num_args().map_or(1, |range| range.max_values());
            // A repeatable argument has both lines, so that making it repeatable removes none.
            lines.push(format!("{prefix} argument {position}"));
            if values_max > 1 {
                lines.push(format!("{prefix} argument {position}..."));
            }
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help")
    {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            collect(subcommand, &format!("{prefix} {name}"), lines);
        }
    }
}

/// Adds a line for each long and short name of a flag, and for each value that it accepts.
fn collect_flags(argument: &clap::Arg, prefix: &str, lines: &mut Vec<String>) {
    let long_names = argument.get_long_and_visible_aliases().unwrap_or_default();
    let short_names = argument.get_short_and_visible_aliases().unwrap_or_default();
    let long_flags = long_names.iter().map(|name| format!("--{name}"));
    let short_flags = short_names.iter().map(|name| format!("-{name}"));
    for flag in long_flags.chain(short_flags) {
        if argument.get_action().takes_values() {
            lines.push(format!("{prefix} {flag} VALUE"));
            for value in argument.get_possible_values() {
                let spellings = value.get_name_and_aliases();
                lines.extend(spellings.map(|spelling| format!("{prefix} {flag}={spelling}")));
            }
        } else {
            lines.push(format!("{prefix} {flag}"));
        }
    }
}
