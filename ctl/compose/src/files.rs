//! Reads the files of a project and merges them into one document. A function that returns `None`
//! has reported the error to the [`Context`].

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use yaml::{Map, Node, SourceFile, Tag, Value};

use crate::context::{Context, Variables, normalize};
use crate::dotenv::Values;
use crate::extends::Extends;
use crate::fields::{self, Item};
use crate::interpolate::interpolate;
use crate::merge::merge;
use crate::problem::{NO_KEY_PATH, Origin, Position};
use crate::source::Input;
use crate::{content_files, staging, user_path};

/// Names of the file that describes the project of a directory, the preferred one first.
const MAIN_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Names of the override file, the preferred one first. Each goes with any name of the main file.
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

const FILES_VARIABLE: &str = "COMPOSE_FILE";

/// The file name that stands for standard input.
const STDIN: &str = "-";

/// Maximum number of files, summed over all levels, that can lead to an `include`.
const INCLUDING_FILES_MAX: usize = 16;

/// The YAML documents of some files, in the order in which they are merged.
pub(crate) struct Documents {
    /// Directory at which relative paths start.
    pub(crate) directory: PathBuf,
    nodes: Vec<Node>,
}

/// Finds the compose files: from the input, else from `COMPOSE_FILE`, else by their usual names.
/// Also loads the variables of the environment files that the user selects, or else of `.env`.
pub(crate) fn locate(context: &mut Context) -> Option<Vec<PathBuf>> {
    let input = context.input;
    let env_files = given_env_files(context);
    let search_start = project_directory(input).unwrap_or_else(|| input.directory.clone());
    let (added_file, added_variables) = staging::find_files(context, &search_start)?;
    // Variables that are set already stay, so those of the environment come first.
    context.add_env_files(&[&env_files[..], added_variables.as_slice()].concat());
    let dotenv_selects_files = env_files.is_empty()
        && input.files.is_empty()
        && dotenv_sets_compose_file(context, &search_start);
    if dotenv_selects_files {
        context.add_env_files(context.dotenv_in(&search_start).as_slice());
    }
    let names = if input.files.is_empty() {
        let separator = context.variable("COMPOSE_PATH_SEPARATOR").filter(|text| !text.is_empty());
        context.list_variable(FILES_VARIABLE, separator.as_deref().unwrap_or(":"))
    } else {
        input.files.clone()
    };
    let path = |name: &String| match name.as_str() {
        STDIN => PathBuf::from(STDIN),
        name => input.directory.join(name),
    };
    let mut paths: Vec<_> = if names.is_empty() {
        search(context, &search_start)?
    } else {
        names.iter().map(path).collect()
    };
    // The `.env` of the project directory applies too, unless it is the one that was loaded above.
    let first_file = paths.first().filter(|path| path.as_os_str() != STDIN);
    let directory = match first_file.and_then(|first_file| first_file.parent()) {
        Some(parent) if input.project_directory.is_none() => parent,
        _ => search_start.as_path(),
    };
    let has_read_dotenv = dotenv_selects_files && directory == search_start;
    if env_files.is_empty() && !has_read_dotenv {
        context.add_env_files(context.dotenv_in(directory).as_slice());
    }
    paths.extend(added_file);
    Some(paths)
}

/// The directory at which relative paths start, if the user selects it.
fn project_directory(input: &Input) -> Option<PathBuf> {
    let directory = input.project_directory.as_ref()?;
    Some(normalize(&input.directory.join(directory)))
}

fn given_env_files(context: &Context) -> Vec<PathBuf> {
    let input = context.input;
    let names = if input.env_files.is_empty() {
        context.list_variable("COMPOSE_ENV_FILES", ",")
    } else {
        input.env_files.clone()
    };
    names.iter().map(|name| input.directory.join(name)).collect()
}

/// Whether the `.env` in `directory` sets `COMPOSE_FILE`. If not, it must not be loaded yet: the
/// project may be in a parent directory, and this `.env` may belong to another program.
fn dotenv_sets_compose_file(context: &Context, directory: &Path) -> bool {
    if !context.follows_compose() {
        return false;
    }
    // Syntax errors only count if the file belongs to the project, so this parser just looks for
    // the name, and returns it as the only variable.
    let sets_files =
        |line: &&str| line.contains(FILES_VARIABLE) && !line.trim_start().starts_with('#');
    let parsed = context.read_variables(&directory.join(".env"), |text| {
        Ok(text.lines().filter(sets_files).map(|_| (FILES_VARIABLE.to_owned(), None)).collect())
    });
    parsed.is_ok_and(|variables| !variables.is_empty())
}

/// Finds the main file and its override file by their usual names, in `start` or above it.
fn search(context: &Context, start: &Path) -> Option<Vec<PathBuf>> {
    // A stack only searches `start`, so that it never deploys a parent's files by accident.
    let levels = if context.is_local() { usize::MAX } else { 1 };
    for directory in start.ancestors().take(levels) {
        let mut paths = MAIN_NAMES.iter().map(|name| directory.join(name));
        let Some(main_file) = paths.find(|path| context.has_file(path)) else { continue };
        // Docker's rules skip the override file, whose settings are for a developer's machine.
        let name = override_name(context, directory).filter(|_| context.follows_compose());
        let override_file = name.map(|name| directory.join(name));
        return Some([main_file].into_iter().chain(override_file).collect());
    }
    let directory = start.display().to_string();
    let flag = if context.follows_compose() { "-f" } else { "-c" };
    let message = format!("it has no {}: use {flag} FILE", MAIN_NAMES[0]);
    context.file_error(&directory, message);
    None
}

/// The name of the override file in a directory, if it has one.
pub(crate) fn override_name(context: &Context, directory: &Path) -> Option<&'static str> {
    OVERRIDE_NAMES.into_iter().find(|name| context.has_file(&directory.join(name)))
}

/// The path relative to the working directory, as the user would write it.
fn shown_name(context: &Context, path: &Path) -> String {
    path.strip_prefix(&context.input.directory).unwrap_or(path).display().to_string()
}

/// Parses the files that the user has selected. Some of them may be empty, but not all.
pub(crate) fn parse_selected(context: &Context, paths: &[PathBuf]) -> Option<Documents> {
    let documents = parse(context, paths, project_directory(context.input))?;
    if documents.nodes.is_empty() {
        let name = shown_name(context, paths.first()?);
        context.file_error(&name, "the file is empty: it must contain services");
        return None;
    }
    Some(documents)
}

/// Parses files. Their relative paths start at `directory`, by default that of the first file.
pub(crate) fn parse(
    context: &Context,
    paths: &[PathBuf],
    directory: Option<PathBuf>,
) -> Option<Documents> {
    let first = paths.first()?;
    let working_directory = &context.input.directory;
    let parent = first.parent().filter(|_| first.as_os_str() != STDIN);
    let directory = directory.unwrap_or_else(|| parent.unwrap_or(working_directory).to_owned());
    let mut nodes = vec![];
    let mut are_all_valid = true;
    for path in paths {
        let name = shown_name(context, path);
        let text = match context.read_text(path) {
            Ok(text) => text,
            Err(error) => {
                context.file_error(&name, error);
                are_all_valid = false;
                continue;
            }
        };
        let file = Arc::new(SourceFile { name, directory: directory.clone() });
        let report = |position: &Position, message: &str| {
            context.problems.error(position, NO_KEY_PATH, message);
        };
        let Some(mut documents) = yaml::documents(&text, &file, &context.budget, &report) else {
            are_all_valid = false;
            continue;
        };
        documents.retain(|document| !matches!(document.value, Value::Null));
        nodes.extend(documents);
    }
    are_all_valid.then_some(Documents { directory, nodes })
}

impl Documents {
    /// The name of the project in the last file that has one.
    pub(crate) fn name(&self, context: &Context) -> Option<String> {
        let name = self.nodes.iter().rev().find_map(|node| node.get("name")?.text())?;
        // Problems are dropped here, because `merge` interpolates the name again and reports them.
        let ignore_missing = &mut |_: &str| {};
        interpolate(name, &|variable| context.variable(variable), ignore_missing).ok()
    }

    /// The services of each document, with their variables replaced but not merged, for `extends`.
    pub(crate) fn services(self, context: &Context, variables: &Variables) -> Vec<Map> {
        let services = self.nodes.into_iter().filter_map(|mut document| {
            replace_variables(context, variables, &mut document);
            let Value::Map(mut map) = document.value else { return None };
            match map.shift_remove("services")?.value {
                Value::Map(services) => Some(services),
                Value::Null | Value::Text(_) | Value::List(_) => None,
            }
        });
        services.collect()
    }

    /// Resolves variables, `include` and `extends`, and merges all documents. `trail` has these
    /// files and those that include them, to detect cycles.
    pub(crate) fn merge(
        self,
        context: &Context,
        variables: &Variables,
        trail: &mut Vec<PathBuf>,
    ) -> Option<Node> {
        let mut merged: Option<Node> = None;
        let extends = Extends::new(context, variables);
        for mut document in self.nodes {
            replace_variables(context, variables, &mut document);
            if document.map().is_none() {
                let message = "it must be a map with keys such as \"services\"";
                context.problems.error(&document.position, NO_KEY_PATH, message);
                return None;
            }
            content_files::note_secrets(context, &document);
            include(context, variables, &mut document, trail)?;
            extends.apply(&mut document, merged.as_ref())?;
            let empty = Node::new(&document.position, Value::Map(Map::new()));
            let mut base = merged.unwrap_or(empty);
            staging::remove_replaced_routes(context, &mut base, &document);
            let mut key_path = vec![];
            merged = Some(merge(base, document, &mut key_path, context.input.target.rules()));
        }
        merged
    }
}

/// Replaces the variables in all values, except below the extension keys (`x-…`) of the top level.
/// Their values only count where an alias repeats them, unless they are the settings of a stack.
fn replace_variables(context: &Context, variables: &Variables, document: &mut Node) {
    if context.input.keeps_variables {
        return;
    }
    let lookup = |name: &str| {
        context.used_variables.borrow_mut().push(name.to_owned());
        context.lookup_variable(name, variables).inspect(|value| context.note_value(name, value))
    };
    let Value::Map(map) = &mut document.value else { return };
    let is_read = |key: &str, node: &Node| {
        !key.starts_with("x-")
            || (key == fields::STACK_KEY && !context.is_local() && fields::has_stack_settings(node))
    };
    for (key, node) in map.iter_mut().filter(|(key, node)| is_read(key, node)) {
        replace_in_node(context, &lookup, node, &mut vec![key.clone()]);
    }
}

fn replace_in_node(
    context: &Context,
    lookup: &dyn Fn(&str) -> Option<String>,
    node: &mut Node,
    path: &mut Vec<String>,
) {
    let Node { position, value, is_plain, .. } = node;
    match value {
        Value::Text(text) if text.contains('$') => {
            let mut missing = |name: &str| {
                let origin = Origin { position: position.clone(), path: path.join(".") };
                context.report_unset(origin, text, name);
            };
            let replaced = interpolate(text, lookup, &mut missing).and_then(|replaced| {
                // Variables can expand a short text, so the result counts towards the size limit.
                let cost = replaced.len() / yaml::TEXT_BYTES_PER_VALUE;
                context.budget.spend(cost).map(|()| replaced)
            });
            match replaced {
                Ok(replaced) if context.is_compose_stack() && is_mount_source(path) => {
                    let directory = &position.file.directory;
                    let relative =
                        user_path::without_user_directory(context, directory, text, &replaced);
                    *text = relative.unwrap_or(replaced);
                }
                Ok(replaced) => *text = replaced,
                Err(error) => context.problems.report_unresolved(position, &path.join("."), error),
            }
        }
        Value::Text(text)
            if *is_plain && context.is_compose_stack() && is_passed_boolean(path, text) =>
        {
            text.make_ascii_lowercase();
        }
        Value::Null | Value::Text(_) => {}
        Value::List(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                path.push(index.to_string());
                replace_in_node(context, lookup, item, path);
                path.pop();
            }
        }
        Value::Map(map) => {
            for (key, node) in map {
                path.push(key.clone());
                replace_in_node(context, lookup, node, path);
                path.pop();
            }
        }
    }
}

/// Whether the value at these keys is a boolean that reaches a program as a text. Docker Compose
/// decodes it, so programs expect `true` for `DEBUG: True`.
fn is_passed_boolean(path: &[String], text: &str) -> bool {
    let keys: Vec<&str> = path.iter().map(String::as_str).collect();
    matches!(text, "True" | "TRUE" | "False" | "FALSE")
        && matches!(
            keys[..],
            ["services", _, "environment" | "labels", _] | ["services", _, "build", "args", _]
        )
}

/// Whether the value at these keys can start with the source of a mount.
fn is_mount_source(path: &[String]) -> bool {
    let keys: Vec<&str> = path.iter().map(String::as_str).collect();
    matches!(
        keys[..],
        ["services", _, "volumes", _]
            | ["services", _, "volumes", _, "source"]
            | ["volumes", _, "driver_opts", "device"]
    )
}

/// Adds the objects of the files in `include`. For objects with the same name, the document takes
/// precedence over included files, and an earlier included file over a later one.
fn include(
    context: &Context,
    variables: &Variables,
    document: &mut Node,
    trail: &mut Vec<PathBuf>,
) -> Option<()> {
    let Value::Map(map) = &mut document.value else { return Some(()) };
    let Some(list) = map.shift_remove("include") else { return Some(()) };
    let entries = Item { node: &list, path: "include".to_owned(), context };
    for entry in entries.items_or_text() {
        let Value::Map(sections) = read_included(&entry, variables, trail)?.value else { continue };
        for (section, node) in sections {
            // Values such as `name` are not sections, and only concern the included project.
            let Value::Map(objects) = node.value else { continue };
            let empty = Node::new(&node.position, Value::Map(Map::new()));
            let own_section = map.entry(section.clone()).or_insert(empty);
            if matches!(own_section.value, Value::Null) {
                own_section.value = Value::Map(Map::new());
            }
            let Value::Map(own_objects) = &mut own_section.value else { continue };
            for (name, object) in objects {
                let merged = match own_objects.get(&name) {
                    // The same file, included twice.
                    Some(existing) if existing.position == object.position => continue,
                    // With `!reset` or `!override`, the document discards the included object.
                    Some(existing) if existing.tag != Tag::Merge => continue,
                    Some(existing) => {
                        let mut path = vec![section.clone(), name.clone()];
                        merge(object, existing.clone(), &mut path, context.input.target.rules())
                    }
                    None => object,
                };
                own_objects.insert(name, merged);
            }
        }
    }
    Some(())
}

/// The merged files of an entry of `include`.
fn read_included(item: &Item, variables: &Variables, trail: &mut Vec<PathBuf>) -> Option<Node> {
    let context = item.context;
    let mut directory = None;
    let mut env_files = vec![];
    let paths: Vec<PathBuf> = if item.is_map() {
        let mut fields = item.fields()?;
        fields.report_if_missing("path");
        let names = fields.texts("path");
        let directory_name = fields.get("project_directory").and_then(|field| field.text());
        directory = directory_name.map(|name| item.resolve_path(name));
        env_files = fields.texts("env_file").iter().map(|name| item.resolve_path(name)).collect();
        fields.report_unknown_keys();
        names.iter().map(|name| item.resolve_path(name)).collect()
    } else {
        vec![item.resolve_path(item.text()?)]
    };
    if let Some(repeated) = paths.iter().find(|path| trail.contains(path)) {
        item.error(format_args!("{} includes itself", repeated.display()));
        return None;
    }
    if trail.len() > INCLUDING_FILES_MAX {
        item.error(format_args!("files are included deeper than {INCLUDING_FILES_MAX} levels"));
        return None;
    }
    let documents = parse(context, &paths, directory)?;
    if documents.nodes.is_empty() {
        return Some(Node::new(&item.node.position, Value::Map(Map::new())));
    }
    let mut variables = variables.clone();
    let names_env_files = !env_files.is_empty();
    if !names_env_files {
        env_files.extend(context.dotenv_in(&documents.directory));
    }
    let mut read = vec![];
    let keep = |path: &Path, values: &Values| read.push((path.to_owned(), values.clone()));
    for (name, error) in context.add_variables(&mut variables, &env_files, keep) {
        item.error(format_args!("{name}: {error}"));
    }
    let outer_len = trail.len();
    trail.extend(paths);
    let earlier_uses = context.used_variables.borrow().len();
    let merged = documents.merge(context, &variables, trail);
    trail.truncate(outer_len);
    let used = BTreeSet::from_iter(context.used_variables.borrow()[earlier_uses..].iter().cloned());
    for (path, values) in read.into_iter().filter(|_| names_env_files) {
        content_files::note_included_values(context, &path, values, &used, &variables);
    }
    merged
}
