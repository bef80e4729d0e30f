//! Selects tests by their name or package. Reads their names from the source, because building all
//! tests takes minutes. *The programs* are `swarmd`, `swarmctl` and their helpers.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use crate::build::{self, Executable};
use crate::incremental::Incremental;
use crate::released::paths_below;

/// The package with which tests run the programs.
const HARNESS_PACKAGE: &str = "swarm-harness";

/// The package with one test program for several levels of testing, such as scenarios and
/// simulation. Each level is a top module, and a job.
pub(crate) const LEVELS_PACKAGE: &str = "swarm-tests";

/// Source text that shows that a test runs the programs. It is split so that this file lacks it.
const PROGRAMS_MARKER: &str = concat!("var_os(", "BIN_DIR_VAR)");

/// Text in the top file of a test executable that shows that all its tests need the programs.
const TOP_FILE_MARKER: &str = "test_machine::programs_directory()";

/// A test executable that contains selected tests.
struct Target {
    package: String,
    cargo_args: Vec<String>,
    uses_programs: bool,
    has_harness: bool,
}

impl Target {
    /// Whether it has unit tests or simulations. Other tests mostly need root, tools or downloads.
    fn is_quick(&self) -> bool {
        !self.has_harness && (self.cargo_args[0] != "--test" || self.package == LEVELS_PACKAGE)
    }
}

/// The tests that the command line selects.
pub(crate) struct Selection<'a> {
    /// Parts of test names. Empty selects all tests of the targets.
    pub(crate) names: Vec<&'a str>,
    /// Grouped by package.
    targets: Vec<Target>,
}

impl<'a> Selection<'a> {
    /// Reads the arguments `[-p PACKAGE] [NAME...]`.
    pub(crate) fn parse(arguments: &[&'a str]) -> Result<Self> {
        let mut packages = vec![];
        let mut names = vec![];
        let mut rest = arguments.iter();
        while let Some(word) = rest.next() {
            match *word {
                "-p" | "--package" => packages.push(*rest.next().context("-p needs a package")?),
                option if option.starts_with('-') => {
                    bail!(
                        "invalid option {option:?}: valid are --all and -p PACKAGE, or --quick alone"
                    )
                }
                name => names.push(name),
            }
        }
        let targets = targets(&packages, &names)?;
        ensure!(!targets.is_empty(), "no test matches {}", arguments.join(" "));
        Ok(Self { names, targets })
    }

    pub(crate) fn build(&self) -> Result<Vec<Executable>> {
        let mut built = vec![];
        for targets in self.targets.chunk_by(|first, second| first.package == second.package) {
            let package = &targets[0].package;
            eprintln!("Building the tests of {package}");
            let mut command = build::debug_build("test");
            Incremental::Always.apply(&mut command);
            command.args(["--no-run", "-p", package]);
            command.args(targets.iter().flat_map(|target| &target.cargo_args));
            built.extend(build::executables(&mut command)?);
        }
        // Cargo also builds the programs of a package for its integration tests.
        built.retain(|executable| executable.is_test);
        Ok(built)
    }

    /// Whether a test runs `swarmd` and the other programs.
    pub(crate) fn uses_programs(&self) -> bool {
        self.targets.iter().any(|target| target.uses_programs)
    }
}

/// Builds the executables of `test --quick`, and checks their lints.
pub(crate) fn build_quick() -> Result<Vec<Executable>> {
    eprintln!("Building and checking the unit tests and the simulations");
    let quick = targets(&[], &[])?.into_iter().filter(Target::is_quick);
    // `--lib` applies to all packages of a command, also to those whose library has no tests.
    let (libraries, others): (Vec<_>, _) = quick.partition(|target| target.cargo_args == ["--lib"]);
    let mut library_build = build::debug_build("test");
    library_build.arg("--lib").args(libraries.iter().flat_map(|target| ["-p", &target.package]));
    let mut other_build = build::debug_build("test");
    for target in others {
        other_build.args(["-p", &target.package]).args(target.cargo_args);
    }
    let mut built = build::checked_executables(library_build.arg("--no-run"))?;
    built.extend(build::checked_executables(other_build.arg("--no-run"))?);
    Ok(built)
}

/// The test executables of these packages, or of all, that may have a test with one of the names.
fn targets(packages: &[&str], names: &[&str]) -> Result<Vec<Target>> {
    let metadata = build::metadata(&["--no-deps", "--offline"])?;
    let all_packages = metadata["packages"].as_array().context("packages")?;
    let mut found = vec![];
    for package in all_packages {
        let name = package["name"].as_str().context("name")?;
        if !packages.is_empty() && !packages.contains(&name) {
            continue;
        }
        let dependencies = package["dependencies"].as_array().context("dependencies")?;
        let has_harness = name == HARNESS_PACKAGE
            || dependencies.iter().any(|dependency| dependency["name"] == HARNESS_PACKAGE);
        for target in package["targets"].as_array().context("targets")? {
            if target["test"] != true {
                continue;
            }
            let source = Path::new(target["src_path"].as_str().context("src_path")?);
            let sources = sources_with_tests(source, names)?;
            if sources.is_empty() {
                continue;
            }
            let kind = target["kind"][0].as_str().context("kind")?;
            let target_name = target["name"].as_str().context("name")?;
            found.push(Target {
                package: name.to_owned(),
                cargo_args: match kind {
                    "lib" | "proc-macro" => vec!["--lib".to_owned()],
                    kind => vec![format!("--{kind}"), target_name.to_owned()],
                },
                has_harness,
                uses_programs: has_harness
                    || std::fs::read_to_string(source)?.contains(TOP_FILE_MARKER)
                    || sources.iter().any(|text| text.contains(PROGRAMS_MARKER)),
            });
        }
    }
    Ok(found)
}

/// The contents of a test executable's source files that have a test with one of these names.
fn sources_with_tests(source: &Path, names: &[&str]) -> Result<Vec<String>> {
    let directory = source.parent().context("a source file has a directory")?;
    // Any other file, such as `tests/a.rs`, shares its directory with other executables.
    let has_own_directory = source.ends_with("main.rs") || source.ends_with("lib.rs");
    let files = if has_own_directory { paths_below(directory)? } else { vec![source.to_owned()] };
    let mut found = vec![];
    for file in files.iter().filter(|file| file.extension() == Some("rs".as_ref())) {
        let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
        let module = file.strip_prefix(directory)?.with_extension("").display().to_string();
        let is_selected = |test: &str| {
            names.is_empty() || names.iter().any(|name| may_match(name, &module, test))
        };
        if test_names(&text).any(is_selected) {
            found.push(text);
        }
    }
    Ok(found)
}

/// The name of the first function after each test attribute.
fn test_names(text: &str) -> impl Iterator<Item = &str> {
    let attributes = ["#[test]", "#[tokio::test"];
    let starts = attributes.into_iter().flat_map(move |attribute| text.match_indices(attribute));
    starts.filter_map(move |(start, _)| {
        let (_, function) = text[start..].split_once("fn ")?;
        function.split('(').next()
    })
}

/// Whether the full name of a test, `MODULE::FUNCTION`, may contain `name`. `module` is only the
/// path of the file, which lacks the inline module `tests`, so that part of `name` is ignored.
fn may_match(name: &str, module: &str, function: &str) -> bool {
    let mut parts = name.split("::").filter(|part| *part != "tests");
    parts.all(|part| module.contains(part) || function.contains(part))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_found_in_the_source() {
        let text = "#[test]\nfn first() {}\nfn other() {}\n#[tokio::test(flavor = \"x\")]\n\
                    #[ignore]\nasync fn second() {}";
        assert_eq!(test_names(text).collect::<Vec<_>>(), ["first", "second"]);
        for (name, expected) in [
            ("first", true),
            ("irs", true),
            ("plan::tests::first", true),
            ("plan::", true),
            ("other::first", false),
        ] {
            assert_eq!(may_match(name, "members/plan", "first"), expected, "{name}");
        }
    }

    #[test]
    fn quick_run_has_unit_tests_and_simulations() {
        for (package, expected) in [
            ("swarmctl", &["--lib"][..]),
            ("xtask", &["--bin xtask"]),
            (LEVELS_PACKAGE, &["--test managers"]),
            ("swarm-conformance", &[]),
            ("swarm-e2e", &[]),
        ] {
            let quick = targets(&[package], &[]).unwrap().into_iter().filter(Target::is_quick);
            let selectors: Vec<_> = quick.map(|target| target.cargo_args.join(" ")).collect();
            assert_eq!(selectors, expected, "{package}");
        }
    }

    #[test]
    fn only_necessary_programs_are_built() {
        let selection = |arguments: &[&'static str]| Selection::parse(arguments).unwrap();
        let unit_test = selection(&["tests_are_found_in_the_source"]);
        assert_eq!(unit_test.targets.len(), 1);
        assert!(!unit_test.uses_programs());
        // This is a test in `tests/e2e`.
        let end_to_end = selection(&["five_daemons_survive"]);
        assert_eq!(end_to_end.targets.len(), 1);
        assert!(end_to_end.uses_programs());
        let package = selection(&["-p", "swarm-store"]);
        assert!(package.targets.iter().all(|target| target.package == "swarm-store"));
        assert!(Selection::parse(&["-p", "swarm-store", "five_daemons_survive"]).is_err());
    }
}
