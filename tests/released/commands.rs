//! The commands and flags of a program, for comparison with those of the last release.

#[path = "compare.rs"]
mod compare;

/// Fails if the last release of the program had commands, flags or values that are missing now.
pub(crate) fn check(mut program: clap::Command) -> Result<(), String> {
    program.build();
    let name = program.get_name().to_owned();
    let mut elements = vec![];
    collect(&program, &name, &mut elements);
    compare::check(&format!("{name}.txt"), elements)
}

/// Adds a line for the command at `path`, and for each of its flags, values, arguments and
/// subcommands, such as `swarmctl logs --tail VALUE`.
fn collect(command: &clap::Command, path: &str, elements: &mut Vec<String>) {
    elements.push(path.to_owned());
    for argument in command.get_arguments().filter(|argument| argument.get_id() != "help") {
        let takes_value = argument.get_action().takes_values();
        let long = argument
            .get_long_and_visible_aliases()
            .unwrap_or_default()
            .into_iter()
            .map(|name| format!("--{name}"));
        let short = argument
            .get_short_and_visible_aliases()
            .unwrap_or_default()
            .into_iter()
            .map(|name| format!("-{name}"));
        for flag in long.chain(short) {
            if takes_value {
                elements.push(format!("{path} {flag} VALUE"));
                for value in argument.get_possible_values() {
                    let names = value.get_name_and_aliases();
                    elements.extend(names.map(|name| format!("{path} {flag}={name}")));
                }
            } else {
                elements.push(format!("{path} {flag}"));
            }
        }
        if let Some(position) = argument.get_index() {
            let values_max = argument.get_num_args().map_or(1, |range| range.max_values());
            // An argument that can be repeated still accepts a single value.
            elements.push(format!("{path} argument {position}"));
            if values_max > 1 {
                elements.push(format!("{path} argument {position}..."));
            }
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help")
    {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            collect(subcommand, &format!("{path} {name}"), elements);
        }
    }
}
