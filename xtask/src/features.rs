//! Checks that every selection of packages compiles its dependencies with the same features.
//! Otherwise, `cargo test -p PACKAGE` would compile again what `cargo build` has compiled.
//!
//! Follows [cargo's resolver 2](https://doc.rust-lang.org/cargo/reference/resolver.html).

use std::collections::{BTreeSet, HashMap, HashSet};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::build;

/// This example for users is not checked, because it must not depend on `base/build/features`.
const EXEMPT_PACKAGE: &str = "web-example";

struct Package<'a> {
    name: &'a str,
    is_member: bool,
    /// Whether it is a procedural macro, and so runs in the compiler.
    is_macro: bool,
    features: HashMap<&'a str, Vec<&'a str>>,
    dependencies: Vec<Dependency<'a>>,
}

struct Dependency<'a> {
    name: &'a str,
    /// The index in the list of all packages.
    package: usize,
    is_optional: bool,
    kind: Kind,
    features: Vec<&'a str>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Normal,
    Dev,
    Build,
}

/// One compilation of a package. Cargo selects the features of each unit separately.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Unit {
    package: usize,
    /// Whether it is compiled for build scripts and procedural macros.
    for_host: bool,
}

/// Adds every package whose features depend on the selection to `problems`.
pub(crate) fn check(problems: &mut Vec<String>) -> Result<()> {
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = build::metadata(&["--filter-platform", &platform])?;
    compare(&packages(&metadata).context("cargo metadata")?, problems);
    Ok(())
}

/// Compares the features of each member's own build with those of the whole workspace.
fn compare(packages: &[Package<'_>], problems: &mut Vec<String>) {
    let members: Vec<usize> =
        (0..packages.len()).filter(|index| packages[*index].is_member).collect();
    let with_tests = true;
    let workspace = Selection::new(packages, &members, with_tests);
    let mut reported = HashSet::new();
    for member in members.iter().copied() {
        if packages[member].name == EXEMPT_PACKAGE {
            continue;
        }
        for with_tests in [false, true] {
            let selected = [member];
            let selection = Selection::new(packages, &selected, with_tests);
            for (unit, features) in &selection.features {
                let missing: Vec<&str> =
                    workspace.features[unit].difference(features).copied().collect();
                if !missing.is_empty() && reported.insert(*unit) {
                    problems.push(format!(
                        "`cargo build -p {}` compiles {} again, without the features {missing:?}: add \
                         them to base/build/features/Cargo.toml, or features.workspace = true to the package",
                        packages[member].name, packages[unit.package].name
                    ));
                }
            }
        }
    }
}

/// The features that cargo selects for these packages.
#[derive(Default)]
struct Selection<'a, 'p> {
    packages: &'p [Package<'a>],
    selected: &'p [usize],
    with_tests: bool,
    features: HashMap<Unit, BTreeSet<&'a str>>,
    /// Optional dependencies that are active.
    active: HashSet<(Unit, &'a str)>,
    /// Unit, dependency and feature of each `dependency?/feature` whose dependency is not active.
    weak_features: Vec<(Unit, &'a str, &'a str)>,
}

impl<'a, 'p> Selection<'a, 'p> {
    fn new(packages: &'p [Package<'a>], selected: &'p [usize], with_tests: bool) -> Self {
        let mut selection = Self { packages, selected, with_tests, ..Self::default() };
        for package in selected {
            let has_default = packages[*package].features.contains_key("default");
            let default: &[&str] = if has_default { &["default"] } else { &[] };
            selection.add(Unit { package: *package, for_host: false }, default);
        }
        selection
    }

    fn add(&mut self, unit: Unit, features: &[&'a str]) {
        let is_new = !self.features.contains_key(&unit);
        self.features.entry(unit).or_default();
        for feature in features.iter().copied() {
            self.add_feature(unit, feature);
        }
        if is_new {
            for (dependency, dependency_unit) in self.dependencies(unit) {
                if !dependency.is_optional {
                    self.add(dependency_unit, &dependency.features);
                }
            }
        }
    }

    /// The dependencies of a unit, each with the unit as which it is compiled.
    fn dependencies(&self, unit: Unit) -> Vec<(&'p Dependency<'a>, Unit)> {
        let has_tests = self.with_tests && !unit.for_host && self.selected.contains(&unit.package);
        let unit_of = |&Dependency { package, kind, .. }: &Dependency<'_>| {
            let for_host = unit.for_host || kind == Kind::Build || self.packages[package].is_macro;
            Unit { package, for_host }
        };
        let all = self.packages[unit.package].dependencies.iter();
        let compiled = all.filter(|dependency| dependency.kind != Kind::Dev || has_tests);
        compiled.map(|dependency| (dependency, unit_of(dependency))).collect()
    }

    fn add_feature(&mut self, unit: Unit, feature: &'a str) {
        let features = self.features.entry(unit).or_default();
        if !features.insert(feature) {
            return;
        }
        let packages = self.packages;
        let entries = packages[unit.package].features.get(feature);
        for entry in entries.into_iter().flatten().copied() {
            match entry.split_once('/') {
                Some((name, its_feature)) => self.add_dependency_feature(unit, name, its_feature),
                None => match entry.strip_prefix("dep:") {
                    Some(name) => self.activate(unit, name),
                    None => self.add_feature(unit, entry),
                },
            }
        }
    }

    /// Adds `name/feature`. The weak form `name?/feature` does not activate an optional dependency.
    fn add_dependency_feature(&mut self, unit: Unit, name: &'a str, feature: &'a str) {
        let is_strong = !name.ends_with('?');
        let name = name.trim_end_matches('?');
        for (dependency, dependency_unit) in self.dependencies(unit) {
            if dependency.name != name {
                continue;
            }
            if dependency.is_optional && is_strong {
                self.activate(unit, name);
                // Cargo then also enables the feature with the name of the dependency.
                if self.packages[unit.package].features.contains_key(name) {
                    self.add_feature(unit, name);
                }
            }
            if dependency.is_optional && !self.active.contains(&(unit, name)) {
                self.weak_features.push((unit, name, feature));
            } else {
                self.add_feature(dependency_unit, feature);
            }
        }
    }

    fn activate(&mut self, unit: Unit, name: &'a str) {
        if !self.active.insert((unit, name)) {
            return;
        }
        let mut dependencies = self.dependencies(unit);
        dependencies.retain(|(dependency, _)| dependency.is_optional && dependency.name == name);
        for (dependency, dependency_unit) in &dependencies {
            self.add(*dependency_unit, &dependency.features);
        }
        let ready = self
            .weak_features
            .extract_if(.., |(owner, target, _)| *owner == unit && *target == name);
        for (_, _, feature) in ready.collect::<Vec<_>>() {
            for (_, dependency_unit) in &dependencies {
                self.add_feature(*dependency_unit, feature);
            }
        }
    }
}

/// Reads the output of `cargo metadata`.
fn packages<'a>(metadata: &'a Value) -> Option<Vec<Package<'a>>> {
    let all = metadata["packages"].as_array()?;
    let members = metadata["workspace_members"].as_array()?;
    let nodes = metadata["resolve"]["nodes"].as_array()?;
    let index_by_id: HashMap<Option<&str>, usize> =
        all.iter().enumerate().map(|(index, package)| (package["id"].as_str(), index)).collect();
    let read = |package: &'a Value| -> Option<Package<'a>> {
        let node = nodes.iter().find(|node| node["id"] == package["id"])?;
        let is_macro = |target: &Value| target["kind"][0] == "proc-macro";
        let mut dependencies = vec![];
        for resolved in node["deps"].as_array()? {
            let index = *index_by_id.get(&resolved["pkg"].as_str())?;
            for declared in package["dependencies"].as_array()? {
                if resolves_to(declared, resolved, &all[index]) {
                    dependencies.push(dependency(declared, index, &all[index])?);
                }
            }
        }
        let features = package["features"].as_object()?.iter();
        Some(Package {
            name: package["name"].as_str()?,
            is_member: members.contains(&package["id"]),
            is_macro: package["targets"].as_array()?.iter().any(is_macro),
            features: features
                .map(|(name, values)| Some((name.as_str(), strings(values)?)))
                .collect::<Option<_>>()?,
            dependencies,
        })
    };
    all.iter().map(read).collect()
}

fn strings(value: &Value) -> Option<Vec<&str>> {
    value.as_array()?.iter().map(Value::as_str).collect()
}

/// Whether `declared`, a dependency in a manifest, is the one that cargo `resolved` to `package`.
fn resolves_to(declared: &Value, resolved: &Value, package: &Value) -> bool {
    let is_named = |name: &Value| {
        let name = name.as_str().map(|name| name.replace('-', "_"));
        name.as_deref() == resolved["name"].as_str()
    };
    let mut targets = package["targets"].as_array().into_iter().flatten();
    let mut kinds = resolved["dep_kinds"].as_array().into_iter().flatten();
    let has_same_name = match &declared["rename"] {
        Value::Null => targets.any(|target| is_named(&target["name"])),
        rename => is_named(rename),
    };
    let has_same_kind = kinds
        .any(|entry| entry["kind"] == declared["kind"] && entry["target"] == declared["target"]);
    declared["name"] == package["name"] && has_same_name && has_same_kind
}

fn dependency<'a>(declared: &'a Value, index: usize, package: &'a Value) -> Option<Dependency<'a>> {
    let mut features = strings(&declared["features"])?;
    if declared["uses_default_features"] == true && package["features"]["default"].is_array() {
        features.push("default");
    }
    Some(Dependency {
        name: declared["rename"].as_str().or(declared["name"].as_str())?,
        package: index,
        is_optional: declared["optional"] == true,
        kind: match declared["kind"].as_str() {
            Some("dev") => Kind::Dev,
            Some("build") => Kind::Build,
            _ => Kind::Normal,
        },
        features,
    })
}

#[cfg(test)]
mod tests {
    use super::Kind::{Build, Dev, Normal};
    use super::*;

    /// `uses` has each dependency's index in the list of packages, kind and features. Packages
    /// named `swarm*` are in the workspace. Feature `a` enables `b`, and `c` a dependency's `b`.
    fn package<'a>(name: &'a str, uses: &[(usize, Kind, &'a [&'a str])]) -> Package<'a> {
        let dependency = |(package, kind, features): &(usize, Kind, &'a [&'a str])| Dependency {
            name: "used",
            package: *package,
            is_optional: false,
            kind: *kind,
            features: features.to_vec(),
        };
        Package {
            name,
            is_member: name.starts_with("swarm"),
            is_macro: false,
            features: HashMap::from([("a", vec!["b"]), ("b", vec![]), ("c", vec!["used/b"])]),
            dependencies: uses.iter().map(dependency).collect(),
        }
    }

    #[test]
    fn only_features_that_depend_on_the_selection_are_reported() {
        let problems = |packages: &[Package<'_>]| {
            let mut problems = vec![];
            compare(packages, &mut problems);
            problems
        };
        // In each list of packages, the dependencies start at index 2, after padding if necessary.
        let other = || package("other", &[]);
        let one = package("swarm-one", &[(2, Normal, &["a"])]);
        let two = package("swarm-two", &[(2, Normal, &["b"])]);
        let found = problems(&[one, two, other()]);
        assert!(found.len() == 1 && found[0].contains("swarm-two"), "{found:?}");
        assert!(found[0].contains("other again, without the features [\"a\"]"), "{found:?}");

        // Build scripts get a separate build of a dependency, so its features may differ.
        let one = package("swarm-one", &[(2, Build, &["a"])]);
        let two = package("swarm-two", &[(2, Normal, &["b"])]);
        assert_eq!(problems(&[one, two, other()]), [""; 0]);

        // A feature that only a dev-dependency enables is missing in a build without tests.
        let one = package("swarm-one", &[(2, Normal, &["b"]), (2, Dev, &["a"])]);
        let found = problems(&[one, other(), other()]);
        assert!(found.len() == 1 && found[0].contains("swarm-one"), "{found:?}");

        // Both packages get feature `b` of `other` through feature `c` of `third`.
        let one = package("swarm-one", &[(2, Normal, &["c"])]);
        let two = package("swarm-two", &[(2, Normal, &["c"]), (3, Normal, &["b"])]);
        assert_eq!(problems(&[one, two, package("third", &[(3, Normal, &[])]), other()]), [""; 0]);
    }
}
