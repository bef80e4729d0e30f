//! Checks that each documented guarantee names a test that CI runs.
//!
//! A guarantee is a row of a table whose last column is headed `test`. Each name in that column must
//! be a test, a case in `cases!`, or a scenario. If CI runs none of them, the row must tell the
//! reader why:
//!
//! ```text
//! | A node survives a reboot | `each_node_reboots` (needs a virtual machine) |
//! ```

use std::collections::HashMap;

/// The reasons for which CI need not test a guarantee, each with the kind of test that it fits.
const EXCEPTIONS: [(&str, Kind); 3] = [
    ("(needs a virtual machine)", Kind::VirtualMachine),
    ("(needs a toolchain)", Kind::Slow),
    ("(needs an earlier release)", Kind::Slow),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Ci,
    Slow,
    VirtualMachine,
}

/// The tests of the project by their names. Tests of different modules can share a name.
#[derive(Default)]
pub(crate) struct Tests(HashMap<String, Vec<Kind>>);

impl Tests {
    fn add(&mut self, name: &str, kind: Kind) {
        self.0.entry(name.to_owned()).or_default().push(kind);
    }

    pub(crate) fn add_scenario(&mut self, name: &str) {
        self.add(name, Kind::Ci);
    }

    /// Adds the tests of a source file, which rustfmt has formatted.
    pub(crate) fn add_source(&mut self, path: &str, text: &str) {
        let is_slow_file = path.contains("/slow/")
            || path.ends_with("/slow.rs")
            || path.starts_with("tests/bench/");
        // Inside of `mod slow`, this is the indentation of its closing brace.
        let mut slow_indentation = None;
        let mut attributes = vec![];
        let mut lines = text.lines();
        while let Some(line) = lines.next() {
            let code = line.trim_start();
            let indentation = line.len() - code.len();
            let kind =
                if is_slow_file || slow_indentation.is_some() { Kind::Slow } else { Kind::Ci };
            if code.starts_with("#[") || code.starts_with("//") {
                attributes.push(code);
                continue;
            }
            if code.ends_with("mod slow {") {
                slow_indentation = Some(indentation);
            } else if code == "}" && slow_indentation == Some(indentation) {
                slow_indentation = None;
            } else if is_test(&attributes) {
                if let Some(name) = between(code, "fn ", "(") {
                    self.add(name, kind);
                }
            } else if code.trim_start_matches("harness::").starts_with("cases!(") {
                let mut statement = code.to_owned();
                while !statement.ends_with(';')
                    && let Some(next) = lines.next()
                {
                    statement += next;
                }
                for case in between(&statement, " [", "]").iter().flat_map(|list| list.split(',')) {
                    self.add(without_modules(case.trim()), kind);
                }
            } else if path.starts_with("tests/vm/")
                && let Some(function) = between(code, "entry!(", ",")
            {
                self.add(without_modules(function), Kind::VirtualMachine);
            }
            attributes.clear();
        }
    }

    pub(crate) fn check_guarantees(&self, page: &str, text: &str, errors: &mut Vec<String>) {
        let mut in_table = false;
        for (index, line) in text.lines().enumerate() {
            in_table &= line.starts_with('|');
            if in_table
                && !line.starts_with("|---")
                && let Some((_, cell)) = line.trim_end().trim_end_matches('|').rsplit_once('|')
                && let Err(problem) = self.check_cell(cell)
            {
                errors.push(format!("{page}:{}: {problem}", index + 1));
            }
            in_table |= line.ends_with("| test |");
        }
    }

    fn check_cell(&self, cell: &str) -> Result<(), String> {
        let is_package = |word: &str| word.starts_with("swarm") && !word.contains('_');
        let mut kinds: Vec<Kind> = vec![];
        for name in in_backticks(cell).filter(|word| !is_package(word)) {
            let unknown =
                || format!("{name} is neither a test, a case in `cases!`, nor a scenario");
            kinds.extend(self.0.get(name).ok_or_else(unknown)?);
        }
        let is_excepted =
            EXCEPTIONS.iter().any(|(reason, kind)| cell.contains(reason) && kinds.contains(kind));
        if kinds.contains(&Kind::Ci) || is_excepted {
            return Ok(());
        }
        let reasons = EXCEPTIONS.map(|(reason, _)| reason).join(", ");
        Err(format!("CI runs no test of this row: name one, or add what applies of {reasons}"))
    }
}

fn is_test(attributes: &[&str]) -> bool {
    let has = |start: &str| attributes.iter().any(|attribute| attribute.starts_with(start));
    (has("#[test]") || has("#[tokio::test")) && !has("#[ignore")
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

fn without_modules(path: &str) -> &str {
    path.rsplit_once("::").map_or(path, |(_, name)| name)
}

pub(crate) fn in_backticks(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example_tests() -> Tests {
        let source = [
            "#[test]\nfn quick() {\n    cases!(\n        node,\n        [a::first, second]\n    );\n}",
            "fn helper() {}",
            "// #[test]\nfn disabled() {}",
            "#[ignore]\n#[test]\nfn ignored() {}",
            "mod slow {\n    #[test]\n    fn inline() {\n    }\n    cases!(node, [slow_case]);\n}",
            "#[tokio::test(start_paused = true)]\nasync fn after_slow() {}",
        ];
        let mut tests = Tests::default();
        tests.add_source("a/tests/b.rs", &source.join("\n"));
        tests.add_source("a/tests/slow.rs", "#[test]\nfn in_file() {}");
        tests.add_source("a/tests/slow/b.rs", "#[test]\nfn in_directory() {}");
        tests.add_source("tests/vm/src/main.rs", "entry!(a::boots, is_basic: true),");
        tests.add_scenario("drain");
        tests
    }

    #[test]
    fn guarantee_needs_a_test_that_ci_runs_or_an_exception() {
        let tests = example_tests();
        for (cell, expected) in [
            ("`quick` (`swarm-store`), `inline`", None),
            ("`first`, `second`", None),
            ("`after_slow`", None),
            ("scenario `drain`", None),
            ("`boots` (needs a virtual machine)", None),
            ("`in_file` (needs an earlier release)", None),
            ("`quick`, `helper`", Some("helper is neither")),
            ("`disabled`", Some("disabled is neither")),
            ("`ignored`", Some("ignored is neither")),
            ("`quick`, `swarm_is_gone`", Some("swarm_is_gone is neither")),
            ("`inline`, `slow_case`, `in_file`, `in_directory`, `boots`", Some("CI runs no test")),
            ("`inline` (needs a virtual machine)", Some("CI runs no test")),
            ("", Some("CI runs no test")),
        ] {
            let page = format!("| guarantee | test |\n|---|---|\n| a | {cell} |\n\n| `other` |\n");
            let mut errors = vec![];
            tests.check_guarantees("x.md", &page, &mut errors);
            assert_eq!(errors.len(), usize::from(expected.is_some()), "{cell}: {errors:?}");
            if let Some(problem) = expected {
                assert!(errors[0].starts_with(&format!("x.md:3: {problem}")), "{errors:?}");
            }
        }
    }
}
