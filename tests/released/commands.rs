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
            elements.push(if takes_value {
                format!("{path} {flag} VALUE")
            } else {
                format!("{path} {flag}")
            });
            let values =
                argument.get_possible_values().into_iter().filter(|_| takes_value).flat_map(
                    |value| {
                        let names = value.get_name_and_aliases().map(str::to_owned);
                        names.collect::<Vec<_>>()
                    },
                );
            elements.extend(values.map(|value| format!("{path} {flag}={value}")));
        }
        if let Some(position) = argument.get_index() {
            let values_max = argument.get_num_args().map_or(1, |range| range.max_values());
            // An argument that can be repeated still accepts a single value.
            elements.push(format!("{path} argument {position}"));
            elements.extend((values_max > 1).then(|| format!("{path} argument {position}...")));
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help")
    {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            collect(subcommand, &format!("{path} {name}"), elements);
        }
    }
}
