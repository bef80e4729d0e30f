//! Finds circles (dependency cycles) among the files of a crate. No file of a circle can be
//! understood without all the others.

use std::collections::{BTreeMap, BTreeSet};

/// Number of files that may use each other in a circle.
const CIRCLE_FILES_MAX: usize = 3;

/// Number of `use` declarations that are followed for one path. It stops an endless recursion.
const IMPORTS_MAX: usize = 8;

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
pub(crate) fn add(crates: &mut BTreeMap<String, Crate>, name: &str, text: &str) {
    let Some((directory, file)) = name.split_once("/src/") else { return };
    let mut module: Module = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if matches!(file, "lib.rs" | "main.rs") {
        module.clear();
    }
    let is_separate = |part: &String| matches!(part.as_str(), "bin" | "tests" | "testing");
    if !module.iter().any(is_separate) {
        crates.entry(directory.to_owned()).or_default().modules.insert(module, Source::read(text));
    }
}

/// Adds the circles of a crate that are too large to `problems`. Uses of a parent module do not
/// count, because a module and its children describe one thing.
pub(crate) fn check(directory: &str, krate: &Crate, problems: &mut Vec<String>) {
    let mut uses: BTreeMap<&Module, BTreeSet<&Module>> = BTreeMap::new();
    for (module, source) in &krate.modules {
        let targets = source.paths.iter().filter_map(|path| krate.resolve(module, path, 0));
        uses.insert(module, targets.filter(|target| !module.starts_with(target)).collect());
    }
    let reach: BTreeMap<&Module, BTreeSet<&Module>> =
        uses.keys().map(|module| (*module, reachable(&uses, module))).collect();
    let mut seen = BTreeSet::new();
    for (module, reached) in &reach {
        let circle: BTreeSet<&Module> =
            reached.iter().copied().filter(|other| reach[other].contains(module)).collect();
        if circle.len() > CIRCLE_FILES_MAX && seen.insert(circle.clone()) {
            let names: Vec<String> = circle.iter().map(|module| module.join("/")).collect();
            problems.push(format!(
                "{directory}/src: {} files use each other in a circle, at most {CIRCLE_FILES_MAX} \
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
        next.extend(uses[module].iter().copied().filter(|used| found.insert(*used)));
    }
    found
}

impl Crate {
    /// The module in which the item of a path is defined. `None` if it belongs to another crate.
    /// `depth` counts the `use` declarations that have been followed so far.
    fn resolve(&self, from: &Module, path: &[String], depth: usize) -> Option<&Module> {
        let (first, mut rest) = path.split_first()?;
        let mut scope = match first.as_str() {
            "crate" => vec![],
            "self" => from.clone(),
            "super" => from[..from.len().checked_sub(1)?].to_vec(),
            _ => {
                rest = path;
                from.clone()
            }
        };
        while let Some((name, after_name)) = rest.split_first() {
            let child = [scope.as_slice(), std::slice::from_ref(name)].concat();
            if name == "super" {
                scope.pop()?;
            } else if self.modules.contains_key(&child) {
                scope = child;
            } else {
                let source = self.modules.get(&scope)?;
                let import = source.imports.get(name).filter(|import| **import != path);
                return match import {
                    Some(import) if depth < IMPORTS_MAX => self.resolve(&scope, import, depth + 1),
                    // No part of the path has been consumed, so it starts in another crate.
                    _ if std::ptr::eq(rest, path) => None,
                    _ => self.modules.get_key_value(&scope).map(|(module, _)| module),
                };
            }
            rest = after_name;
        }
        self.modules.get_key_value(&scope).map(|(module, _)| module)
    }
}

impl Source {
    fn read(text: &str) -> Self {
        let without_tests = text.split("#[cfg(test)]\nmod ").next().unwrap_or(text);
        let code = without_tests
            .lines()
            .map(|line| line.split("//").next().unwrap_or(line))
            .collect::<Vec<_>>()
            .join("\n");
        let mut paths = Vec::new();
        let mut imports = BTreeMap::new();
        for statement in code.split(';') {
            let Some((before, tree)) = statement.rsplit_once("use ") else {
                paths.extend(used_paths(statement));
                continue;
            };
            // Here `use` is only the end of a longer word.
            if !before.ends_with(['\n', ' ']) && !before.is_empty() {
                paths.extend(used_paths(statement));
                continue;
            }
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

/// The paths with at least two parts in a piece of code.
fn used_paths(code: &str) -> impl Iterator<Item = Vec<String>> {
    let words = code.split(|c: char| !(c.is_alphanumeric() || matches!(c, '_' | ':')));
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
    group[..group.rfind('}').unwrap_or(group.len())]
        .split(|c| {
            depth += i32::from(c == '{') - i32::from(c == '}');
            c == ',' && depth == 0
        })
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
            add(&mut crates, &format!("x/src/{name}"), text);
        }
        let mut problems = Vec::new();
        for (directory, krate) in &crates {
            check(directory, krate, &mut problems);
        }
        problems
    }

    #[test]
    fn circles_are_found_through_imports_and_paths() {
        let circle = [
            ("lib.rs", "mod a;\npub use a::A;\n"),
            ("a.rs", "use crate::b::{self, B as Other, c::C};\n"),
            ("b.rs", "fn f() { crate::d::g(); }\n"),
            ("b/c.rs", ""),
            ("d.rs", "use super::e::E;\n"),
            ("e.rs", "use std::fmt;\nuse crate::A;\n"),
        ];
        let found = problems(&circle);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].ends_with("a, b, d, e"), "{found:?}");
        // Without `e.rs`, nothing leads back to `a.rs`.
        assert_eq!(problems(&circle[..5]), [""; 0]);
    }

    #[test]
    fn parents_and_tests_are_no_circle() {
        let children = ["a", "b", "c", "d"].map(|name| (format!("p/{name}.rs"), "use super::P;\n"));
        let mut files = vec![
            ("p.rs", "use a::f; fn g() { b::f(); c::f(); d::f() }\n"),
            ("q.rs", "// crate::p::P\n#[cfg(test)]\nmod tests { use crate::p::P; }\n"),
        ];
        files.extend(children.iter().map(|(name, text)| (name.as_str(), *text)));
        assert_eq!(problems(&files), [""; 0]);
    }
}
