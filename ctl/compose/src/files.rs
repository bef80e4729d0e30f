//! Reads the files of an application and merges them into one document.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::context::{Context, Variables, normalize};
use crate::extends::Extends;
use crate::fields::Item;
use crate::interpolate::interpolate;
use crate::merge::merge;
use crate::node::{Map, Node, Tag, Value};
use crate::problem::File;
use crate::source::{Dialect, Input};
use crate::yaml;

/// Names of the file that describes the application of a directory, the preferred one first.
const NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];

/// Names of the override file, the preferred one first. Each goes with any name of the main file.
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

const FILES_VARIABLE: &str = "COMPOSE_FILE";

const STDIN: &str = "-";

/// Maximum depth of files that include other files.
const INCLUDES_MAX: usize = 16;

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
    context.add_env_files(&env_files);
    let start = project_directory(input).unwrap_or_else(|| input.directory.clone());
    let dotenv_lists_files =
        env_files.is_empty() && input.files.is_empty() && lists_files(context, &start);
    if dotenv_lists_files {
        let paths = context.env_files_in(&start);
        context.add_env_files(&paths);
    }
    let names = if input.files.is_empty() {
        let separator = context.variable("COMPOSE_PATH_SEPARATOR").filter(|text| !text.is_empty());
        context.compose_list(FILES_VARIABLE, separator.as_deref().unwrap_or(":"))
    } else {
        input.files.clone()
    };
    let path = |name: &String| match name.as_str() {
        STDIN => PathBuf::from(STDIN),
        name => input.directory.join(name),
    };
    let paths =
        if names.is_empty() { search(context, &start)? } else { names.iter().map(path).collect() };
    let first_file = paths.first().filter(|path| path.as_os_str() != STDIN);
    let directory = match first_file.and_then(|first_file| first_file.parent()) {
        Some(parent) if input.project_directory.is_none() => parent,
        _ => start.as_path(),
    };
    let has_read_dotenv = dotenv_lists_files && directory == start;
    if env_files.is_empty() && !has_read_dotenv {
        let paths = context.env_files_in(directory);
        context.add_env_files(&paths);
    }
    Some(paths)
}

/// The directory at which relative paths start, if the user selects it.
pub(crate) fn project_directory(input: &Input) -> Option<PathBuf> {
    let directory = input.project_directory.as_ref()?;
    Some(normalize(&input.directory.join(directory)))
}

fn given_env_files(context: &Context) -> Vec<PathBuf> {
    let input = context.input;
    let names = if input.env_files.is_empty() {
        context.compose_list("COMPOSE_ENV_FILES", ",")
    } else {
        input.env_files.clone()
    };
    let paths = names.iter().map(|name| input.directory.join(name));
    paths.collect()
}

/// Whether the `.env` in `directory` sets `COMPOSE_FILE`. If not, it must not be loaded yet: the
/// application may be in a parent directory, and this `.env` may belong to another program.
fn lists_files(context: &Context, directory: &Path) -> bool {
    if context.input.dialect != Dialect::Compose {
        return false;
    }
    // The file is not parsed here, because its errors only count if it belongs to the application.
    let sets_files =
        |line: &&str| line.contains(FILES_VARIABLE) && !line.trim_start().starts_with('#');
    let found = context.read_variables(&directory.join(".env"), |text| {
        let lines = text.lines().filter(sets_files);
        Ok(lines.map(|_| (FILES_VARIABLE.to_owned(), None)).collect())
    });
    found.is_ok_and(|found| !found.is_empty())
}

/// Finds the main file and its override file by their usual names, in `start` or above it.
fn search(context: &Context, start: &Path) -> Option<Vec<PathBuf>> {
    let input = context.input;
    // A stack only searches `start`, so that it never deploys a parent's files by accident.
    let (levels, flag) = match input.dialect {
        Dialect::Stack => (1, "-c"),
        Dialect::Compose => (usize::MAX, "-f"),
    };
    for directory in start.ancestors().take(levels) {
        let mut paths = NAMES.iter().map(|name| directory.join(name));
        let Some(found) = paths.find(|path| context.has_file(path)) else { continue };
        let mut overrides = OVERRIDE_NAMES.iter().map(|name| directory.join(name));
        // Stacks skip the override file, whose settings are for the machine of a developer.
        let is_local = input.dialect == Dialect::Compose;
        let override_file = overrides.find(|path| is_local && context.has_file(path));
        return Some([found].into_iter().chain(override_file).collect());
    }
    let directory = start.display().to_string();
    let message = format!("it has no {}: use {flag} FILE", NAMES[0]);
    context.file_error(&directory, message);
    None
}

/// Parses files. Their relative paths start at `directory`, by default that of the first file.
pub(crate) fn parse(
    context: &Context,
    paths: &[PathBuf],
    directory: Option<PathBuf>,
) -> Option<Documents> {
    let first = paths.first()?;
    let working_directory = &context.input.directory;
    let directory = directory.unwrap_or_else(|| {
        if first.as_os_str() == STDIN {
            working_directory.clone()
        } else {
            first.parent().unwrap_or(working_directory).to_owned()
        }
    });
    let mut nodes = vec![];
    let mut are_all_valid = true;
    for path in paths {
        // Messages name the file relative to the working directory, as the user would write it.
        let name = path.strip_prefix(working_directory).unwrap_or(path).display().to_string();
        let text = match context.read_text(path) {
            Ok(text) => text,
            Err(error) => {
                context.file_error(&name, error);
                are_all_valid = false;
                continue;
            }
        };
        let directory = directory.clone();
        let file = Arc::new(File { name, directory });
        let documents = yaml::documents(&text, &file, &context.budget, &context.problems);
        are_all_valid &= documents.is_some();
        let documents: Vec<Node> = documents
            .unwrap_or_default()
            .into_iter()
            .filter(|document| !matches!(document.value, Value::Null))
            .collect();
        if documents.is_empty() && are_all_valid {
            context.file_error(&file.name, "the file is empty: it must contain services");
            are_all_valid = false;
        }
        nodes.extend(documents);
    }
    are_all_valid.then_some(Documents { directory, nodes })
}

impl Documents {
    /// The name of the project in the last file that has one.
    pub(crate) fn name(&self, context: &Context) -> Option<String> {
        let mut names = self.nodes.iter().rev().filter_map(|node| node.get("name")?.text());
        let lookup = |name: &str| context.variable(name);
        // An error is dropped here, because `merge` interpolates the name again and reports it.
        names.next().and_then(|name| interpolate(name, &lookup, &mut |_| {}).ok())
    }

    /// The services of each document, with their variables replaced.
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

    /// Replaces variables, includes and extends, and merges all documents. `trail` has the files that
    /// include these.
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
                context.problems.error(&document.position, "", message);
                return None;
            }
            include(context, variables, &mut document, trail)?;
            extends.apply(&mut document, merged.as_ref())?;
            let empty = Node::new(&document.position, Value::Map(Map::new()));
            let base = merged.unwrap_or(empty);
            merged = Some(merge(base, document, &mut vec![], context.input.dialect));
        }
        merged
    }
}

/// Replaces the variables in all values, except below the extension keys (`x-…`) of the top level.
fn replace_variables(context: &Context, variables: &Variables, document: &mut Node) {
    if context.input.keeps_variables {
        return;
    }
    let lookup = |name: &str| context.variable_or(name, variables);
    let Value::Map(map) = &mut document.value else { return };
    for (key, node) in map.iter_mut().filter(|(key, _)| !key.starts_with("x-")) {
        replace_in_node(context, &lookup, node, &mut vec![key.clone()]);
    }
}

fn replace_in_node(
    context: &Context,
    lookup: &dyn Fn(&str) -> Option<String>,
    node: &mut Node,
    path: &mut Vec<String>,
) {
    let Node { position, value, .. } = node;
    match value {
        Value::Text(text) if text.contains('$') => {
            let mut missing = |name: &str| {
                let message =
                    format!("variable {name} is not set: it is replaced by an empty text");
                context.problems.warning(position, &path.join("."), message);
            };
            let replaced = interpolate(text, lookup, &mut missing).and_then(|replaced| {
                let values = replaced.len() / yaml::TEXT_BYTES_PER_VALUE;
                context.budget.spend(values).map(|()| replaced)
            });
            match replaced {
                Ok(replaced) => *text = replaced,
                Err(problem) => context.problems.unresolved(position, &path.join("."), problem),
            }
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
    let item = Item { node: &list, path: "include".to_owned(), context };
    for item in item.items_or_text() {
        let included = included(&item, variables, trail)?;
        let Value::Map(sections) = included.value else { continue };
        for (section, node) in sections {
            // Values such as `name` are not sections, and only concern the included application.
            let Value::Map(objects) = node.value else { continue };
            let empty = Node::new(&node.position, Value::Map(Map::new()));
            let own = map.entry(section.clone()).or_insert(empty);
            if matches!(own.value, Value::Null) {
                own.value = Value::Map(Map::new());
            }
            let Value::Map(own) = &mut own.value else { continue };
            for (name, object) in objects {
                let merged = match own.get(&name) {
                    // The same file, included twice.
                    Some(existing) if existing.position == object.position => continue,
                    // With `!reset` or `!override`, the document discards the included object.
                    Some(existing) if existing.tag != Tag::Merge => continue,
                    Some(existing) => {
                        let mut path = vec![section.clone(), name.clone()];
                        merge(object, existing.clone(), &mut path, context.input.dialect)
                    }
                    None => object,
                };
                own.insert(name, merged);
            }
        }
    }
    Some(())
}

/// The merged files of an entry of `include`.
fn included(item: &Item, variables: &Variables, trail: &mut Vec<PathBuf>) -> Option<Node> {
    let context = item.context;
    let file = &item.node.position.file;
    let resolve = |path: &str| context.resolve(file, path);
    let (paths, directory, env_files) = if item.node.map().is_some() {
        let mut fields = item.fields()?;
        fields.required("path");
        let paths = fields.texts("path");
        let directory = fields.get("project_directory").and_then(|item| item.text());
        let env_files = fields.texts("env_file");
        fields.finish();
        (paths, directory.map(resolve), env_files)
    } else {
        (vec![item.text()?.to_owned()], None, vec![])
    };
    let paths: Vec<PathBuf> = paths.iter().map(|path| resolve(path)).collect();
    if let Some(repeated) = paths.iter().find(|path| trail.contains(path)) {
        item.error(format_args!("{} includes itself", repeated.display()));
        return None;
    }
    if trail.len() > INCLUDES_MAX {
        item.error(format_args!("files are included deeper than {INCLUDES_MAX} levels"));
        return None;
    }
    let documents = parse(context, &paths, directory)?;
    let mut variables = variables.clone();
    let env_files = if env_files.is_empty() {
        context.env_files_in(&documents.directory)
    } else {
        env_files.iter().map(|path| resolve(path)).collect()
    };
    for (name, error) in context.add_variables(&mut variables, &env_files) {
        item.error(format_args!("{name}: {error}"));
    }
    let length = trail.len();
    trail.extend(paths);
    let merged = documents.merge(context, &variables, trail);
    trail.truncate(length);
    merged
}
