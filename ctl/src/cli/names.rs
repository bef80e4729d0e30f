//! The names of existing objects, for completion and for errors about a mistyped name. This program
//! lists them in a child process, with the daemon and the role that the user has selected.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use ctl_client::error::Error;
use types::similar::similar;

/// Each kind of object, with the commands that list its names.
const KINDS: [(&str, &[&str]); 14] = [
    ("config", &["config ls --format={{.Name}}"]),
    ("container", &["container ls --all --format={{.Names}}"]),
    ("context", &["context ls --format={{.Name}}"]),
    ("image", &["image ls --filter=dangling=false --format={{.Repository}}:{{.Tag}}"]),
    ("job", &["job ls --format={{.Name}}"]),
    ("network", &["network ls --format={{.Name}}"]),
    ("node", &["node ls --format={{.Hostname}}"]),
    ("plugin", &["plugin ls --format={{.Name}}"]),
    ("route", &["route ls --quiet"]),
    ("secret", &["secret ls --format={{.Name}}"]),
    ("service", &["service ls --format={{.Name}}"]),
    ("stack", &["stack ls --format={{.Name}}"]),
    // `list` adds the tasks of the swarm. Commands for tasks also accept other containers.
    ("task", &["container ls --format={{.Names}}"]),
    ("volume", &["volume ls --format={{.Name}}", "volume ls --all-nodes --format={{.Name}}"]),
];

/// Set for the child, whose own errors need no suggestion.
const IS_LISTING_VAR: &str = "SWARMCTL_LISTS_NAMES";

pub(super) fn is_kind(word: &str) -> bool {
    KINDS.iter().any(|(kind, _)| *kind == word)
}

/// The names of a kind of object; none without a daemon. `line` has the user's arguments.
pub(super) fn list(kind: &str, line: &[String]) -> BTreeSet<String> {
    let commands =
        KINDS.iter().filter(|(known, _)| *known == kind).flat_map(|(_, commands)| *commands);
    let mut names: BTreeSet<String> = commands.flat_map(|command| run(command, line)).collect();
    if kind == "route" {
        // Commands take the host of a route without its path.
        return names.iter().filter_map(|name| name.split('/').next()).map(str::to_owned).collect();
    }
    let services = if kind == "task" { run("service ls --quiet", line) } else { vec![] };
    if !services.is_empty() {
        let format = "{{.Name}}\\t{{.CurrentState}}";
        let command = format!("service ps --filter=desired-state=running --format={format}");
        for row in run(&format!("{command} {}", services.join(" ")), line) {
            let (name, state) = row.split_once('\t').unwrap_or((&row, ""));
            let suffix =
                if state.contains("(candidate") { types::task_key::CANDIDATE_SUFFIX } else { "" };
            // The container of a task on this machine has a longer name.
            names.retain(|other| {
                !other.starts_with(&format!("{name}."))
                    || other.ends_with(types::task_key::CANDIDATE_SUFFIX)
            });
            names.insert(format!("{name}{suffix}"));
        }
    }
    names
}

fn run(command: &str, line: &[String]) -> Vec<String> {
    let Ok(program) = std::env::current_exe() else { return vec![] };
    let selection = match line {
        [flag, _value, ..] if matches!(flag.as_str(), "-H" | "--host" | "-c" | "--context") => 2,
        [flag, ..]
            if ["-H", "--host=", "-c", "--context="]
                .iter()
                .any(|start| flag.starts_with(start)) =>
        {
            1
        }
        _ => 0,
    };
    let result = Command::new(program)
        .args(&line[..selection])
        .args(command.split(' '))
        // With this variable, the child would complete a command line instead of listing.
        .env_remove("COMPLETE")
        .env(IS_LISTING_VAR, "1")
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .output();
    let Ok(output) = result else { return vec![] };
    String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect()
}

/// Adds the nearest name to an error about a missing object. `command` is the one that has failed,
/// such as `swarmctl service create`.
pub(crate) fn with_suggestion(error: Error, command: &str) -> Error {
    if let Error::Several(errors) = error {
        // Each suggestion costs a request, so a long list only gets them for its first errors.
        let suggested = errors
            .into_iter()
            .enumerate()
            .map(|(index, error)| if index < 3 { with_suggestion(error, command) } else { error });
        return Error::Several(suggested.collect());
    }
    let text = error.to_string();
    let missing = missing_object(&text).filter(|_| std::env::var_os(IS_LISTING_VAR).is_none());
    let Some((kinds, name)) = missing else { return error };
    let line: Vec<String> =
        std::env::args_os().skip(1).flat_map(|word| word.into_string()).collect();
    let known: Vec<String> = kinds.iter().flat_map(|kind| list(kind, &line)).collect();
    let others = || known.iter().map(String::as_str).filter(|other| *other != name);
    // The objects of a stack have its name as a prefix, which users often leave out.
    let in_stack =
        || others().find(|other| other.split_once('_').is_some_and(|(_, own)| own == name));
    let advice = match (in_stack().or_else(|| similar(name, others())), &kinds[..]) {
        (Some(nearest), _) => format!("{text} (did you mean {nearest}?)"),
        (None, [kind @ ("secret" | "config")]) if !command.contains(kind) => {
            format!("{text}: create it with `swarmctl {kind} create {name} FILE`")
        }
        (None, ["service"]) if name.contains('.') && command.ends_with("exec") => {
            format!("{text}: for a task, use `swarmctl exec {name}`")
        }
        (None, _) => return error,
    };
    match error {
        Error::Program { code, .. } => Error::Program { code, reason: advice },
        Error::Usage(_) => Error::Usage(advice),
        _ => Error::Failed(advice),
    }
}

/// The possible kinds and the name of the object that a message reports as missing.
fn missing_object(message: &str) -> Option<(Vec<&str>, &str)> {
    let (kinds, name) = if let Some(name) = message.strip_prefix("No such container: ") {
        (vec!["container", "task", "service"], name)
    } else if let Some(name) = message.strip_prefix("nothing found in stack: ") {
        (vec!["stack"], name)
    } else if let Some((_, name)) = message.split_once("no such volume: ") {
        (vec!["volume"], name)
    } else {
        let (kinds, name) = message.strip_suffix(" not found")?.rsplit_once(' ')?;
        (kinds.split(" or ").collect(), name)
    };
    kinds.iter().all(|kind| is_kind(kind)).then_some((kinds, name))
}
