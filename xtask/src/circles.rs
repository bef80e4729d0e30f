//! Finds dependency cycles among the files of a crate, which messages call circles. No file of a
//! cycle can be understood without all the others.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of files in a cycle.
const CYCLE_FILES_MAX: usize = 3;

/// Maximum number of `use` declarations that are followed for one path, against endless recursion.
const IMPORT_DEPTH_MAX: usize = 8;

/// The path of a module below its crate: `["node", "actor"]`.
type Module = Vec<String>;

/// The source files of one crate.
#[derive(Default)]
pub(crate) struct Crate {
    modules: BTreeMap<Module, Source>,
}

struct Source {
    /// The paths that the file names in its code and in `use` declarations, split at `::`.
    paths: Vec<Vec<String>>,
    /// The names that `use` declarations bring into scope, each with its path.
    imports: BTreeMap<String, Vec<String>>,
}

/// Adds a file to its crate. Ignores tests and other programs of the same package.
pub(crate) fn add_file(crates: &mut BTreeMap<String, Crate>, path: &str, text: &str) {
    let Some((directory, file)) = path.split_once("/src/") else { return };
    let mut module: Module = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if matches!(file, "lib.rs" | "main.rs") {
        module.clear();
    }
    let is_test_or_program = |part: &String| matches!(part.as_str(), "bin" | "tests" | "testing");
    if !module.iter().any(is_test_or_program) {
        crates.entry(directory.to_owned()).or_default().modules.insert(module, Source::read(text));
    }
}

/// Adds the cycles of a crate that are too large to `problems`. Uses of a parent module do not
/// count, because a module and its children describe one thing.
pub(crate) fn check(directory: &str, krate: &Crate, problems: &mut Vec<String>) {
    let mut uses: BTreeMap<&Module, BTreeSet<&Module>> = BTreeMap::new();
    for (module, source) in &krate.modules {
        let depth = 0;
        let targets = source.paths.iter().filter_map(|path| krate.resolve(module, path, depth));
        let is_ancestor = |target: &Module| module.starts_with(target);
        uses.insert(module, targets.filter(|target| !is_ancestor(target)).collect());
    }
    let reachable_from: BTreeMap<&Module, BTreeSet<&Module>> =
        uses.keys().map(|module| (*module, reachable(&uses, module))).collect();
    let mut seen = BTreeSet::new();
    for (module, reached) in &reachable_from {
        let mut cycle = reached.clone();
        cycle.retain(|other| reachable_from[other].contains(module));
        if cycle.len() > CYCLE_FILES_MAX && seen.insert(cycle.clone()) {
            let names: Vec<String> = cycle.iter().map(|module| module.join("/")).collect();
            problems.push(format!(
                "{directory}/src: {} files use each other in a circle, at most {CYCLE_FILES_MAX} \
                 may: {}",
                names.len(),
                names.join(", ")
            ));
        }
    }
}

/// All modules that a module uses, directly or through others.
fn reachable<'a>(
    uses: &BTreeMap<&'a Module, BTreeSet<&'a Module>>,
    from: &'a Module,
) -> BTreeSet<&'a Module> {
    let mut found = BTreeSet::new();
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        let new: Vec<&Module> = uses[module].difference(&found).copied().collect();
        found.extend(new.iter().copied());
        next.extend(new);
    }
    found
}

impl Crate {
    /// The module in which the item of a path is defined. `None` if it belongs to another crate.
    /// `depth` counts the `use` declarations that have been followed so far.
    fn resolve(&self, from: &Module, path: &[String], depth: usize) -> Option<&Module> {
        let (first, after_first) = path.split_first()?;
        let (mut scope, mut rest) = match first.as_str() {
            "crate" => (vec![], after_first),
            "self" => (from.clone(), after_first),
            "super" => (from[..from.len().checked_sub(1)?].to_vec(), after_first),
            _ => (from.clone(), path),
        };
        while let Some((name, after_name)) = rest.split_first() {
            let child = [scope.as_slice(), std::slice::from_ref(name)].concat();
            if name == "super" {
                scope.pop()?;
            } else if self.modules.contains_key(&child) {
                scope = child;
            } else {
                // A path that is itself the import of this name would only lead back here.
                let import =
                    self.modules.get(&scope)?.imports.get(name).filter(|import| **import != path);
                match import {
                    Some(import) if depth < IMPORT_DEPTH_MAX => {
                        return self.resolve(&scope, import, depth + 1);
                    }
                    // No part of the path has been consumed, so it starts in another crate.
                    _ if rest.len() == path.len() => return None,
                    _ => break,
                }
            }
            rest = after_name;
        }
        self.modules.get_key_value(&scope).map(|(module, _)| module)
    }
}

impl Source {
    /// Finds the paths outside of comments and tests. It searches the text, and so is approximate.
    fn read(text: &str) -> Self {
        let lines = text_before(text, "#[cfg(test)]\nmod ").lines();
        let code = lines.map(|line| text_before(line, "//")).collect::<Vec<_>>().join("\n");
        let mut paths = Vec::new();
        let mut imports = BTreeMap::new();
        for statement in code.split(';') {
            // `use` can also be the end of a longer word.
            let starts_word = |before: &str| before.is_empty() || before.ends_with(['\n', ' ']);
            let declaration =
                statement.rsplit_once("use ").filter(|(before, _)| starts_word(before));
            let Some((before, tree)) = declaration else {
                paths.extend(used_paths(statement));
                continue;
            };
            paths.extend(used_paths(before));
            for mut path in expand_use_tree(tree) {
                let mut name = path.pop().unwrap_or_default();
                match name.split_once(" as ") {
                    Some((original, alias)) => {
                        path.push(original.to_owned());
                        name = alias.to_owned();
                    }
                    None if name == "self" => name = path.last().cloned().unwrap_or_default(),
                    None => path.push(name.clone()),
                }
                paths.push(path.clone());
                imports.insert(name, path);
            }
        }
        Self { paths, imports }
    }
}

/// The text before the first `marker`, or all of it.
pub(crate) fn text_before<'a>(text: &'a str, marker: &str) -> &'a str {
    text.split_once(marker).map_or(text, |(before, _)| before)
}

/// The paths with at least two parts in a piece of code.
fn used_paths(code: &str) -> impl Iterator<Item = Vec<String>> {
    let words = code.split(|symbol: char| !symbol.is_alphanumeric() && !"_:".contains(symbol));
    words.filter(|word| word.contains("::") && !word.starts_with(':')).map(|word| {
        let parts = word.trim_end_matches(':').split("::");
        parts.map(str::to_owned).collect()
    })
}

/// The paths of a `use` declaration: `a::{b, c::d}` has two.
fn expand_use_tree(tree: &str) -> Vec<Vec<String>> {
    let Some((prefix, group)) = tree.split_once('{') else {
        let parts = tree.trim().split("::");
        return vec![parts.map(|part| part.trim().to_owned()).collect()];
    };
    let prefix: Vec<String> =
        prefix.trim().split("::").filter(|part| !part.is_empty()).map(str::to_owned).collect();
    let mut depth = 0;
    let is_top_level_comma = |symbol: char| {
        match symbol {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        symbol == ',' && depth == 0
    };
    group[..group.rfind('}').unwrap_or(group.len())]
        .split(is_top_level_comma)
        .filter(|member| !member.trim().is_empty())
        .flat_map(expand_use_tree)
        .map(|path| [prefix.clone(), path].concat())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(files: &[(&str, &str)]) -> Vec<String> {
        let mut crates = BTreeMap::new();
        for (name, text) in files {
            add_file(&mut crates, &format!("x/src/{name}"), text);
        }
        let mut problems = Vec::new();
        for (directory, krate) in &crates {
            check(directory, krate, &mut problems);
        }
        problems
    }

    #[test]
    fn cycles_are_found_through_imports_and_paths() {
        let cycle = [
            ("lib.rs", "mod a;\npub use a::A;\n"),
            ("a.rs", "use crate::b::{self, B as Other, c::C};\n"),
            ("b.rs", "fn f() { crate::d::g(); }\n"),
            ("b/c.rs", ""),
            ("d.rs", "use super::e::E;\n"),
            ("e.rs", "use std::fmt;\nuse crate::A;\n"),
        ];
        let found = problems(&cycle);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].ends_with("a, b, d, e"), "{found:?}");
        // Without `e.rs`, nothing leads back to `a.rs`.
        assert_eq!(problems(&cycle[..cycle.len() - 1]), [""; 0]);
    }

    #[test]
    fn parents_comments_and_tests_make_no_cycle() {
        let children = ["a", "b", "c", "d"].map(|name| (format!("p/{name}.rs"), "use super::P;\n"));
        let mut files = vec![
            ("p.rs", "use a::f; fn g() { b::f(); c::f(); d::f() }\n"),
            ("q.rs", "// crate::p::P\n#[cfg(test)]\nmod tests { use crate::p::P; }\n"),
        ];
        files.extend(children.iter().map(|(name, text)| (name.as_str(), *text)));
        assert_eq!(problems(&files), [""; 0]);
    }
}
