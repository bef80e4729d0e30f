//! Reads scenario files. `tests/conformance/README.md` describes their language.

use std::collections::{HashMap, HashSet};

use anyhow::{Context, Result, bail, ensure};

/// Maximum nesting of definitions that use other definitions. It stops an endless recursion.
const DEPTH_MAX: usize = 8;

/// The scenarios of a file. The first is the setup: all can use what it saves with `=> NAME`.
#[derive(Debug)]
pub(crate) struct Suite {
    pub(crate) name: String,
    pub(crate) scenarios: Vec<Scenario>,
}

#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Step {
    /// The whole step in one line, which identifies it in recordings.
    pub(crate) line: String,
    /// The call or command, without the modifiers that the following fields hold.
    pub(crate) action: String,
    /// `- ACTION`: only the status counts, and the scenario ends if it is a failure.
    pub(crate) is_preparation: bool,
    /// `ACTION :: PATTERN...`: the facts (values of the answer, named by their paths) to keep.
    pub(crate) selection: Vec<String>,
    /// `ACTION <> NAME...`: saved answers whose facts are not repeated.
    pub(crate) baselines: Vec<String>,
    /// `ACTION => NAME`: saves the answer.
    pub(crate) saved_as: Option<String>,
    /// `ACTION ?? TEXT`: words that clients look for in an error.
    pub(crate) error_phrase: Option<String>,
    /// `ACTION ... TEXT`: repeats the action until its answer contains the text.
    pub(crate) condition: Option<String>,
}

/// A line that starts with `==` or `define`, and the steps below it.
struct Section {
    heading: String,
    lines: Vec<String>,
}

impl Suite {
    /// Parses a file, which may use the definitions (named lists of steps) in `shared`.
    pub(crate) fn parse(suite_name: &str, shared: &str, text: &str) -> Result<Self> {
        let sections = parse_sections(&format!("{shared}\n{text}"))?;
        let definitions = sections
            .iter()
            .filter_map(|section| {
                Some((section.heading.strip_prefix("define ")?, &section.lines[..]))
            })
            .collect();
        let mut scenarios = vec![];
        let mut names = HashSet::new();
        for section in &sections {
            let Some(title) = section.heading.strip_prefix("== ") else { continue };
            for (name, each) in variants(title) {
                ensure!(names.insert(name.clone()), "two scenarios are named {name}");
                let mut steps = vec![];
                for line in &section.lines {
                    let depth = 0;
                    expand(&line.replace("${each}", each), &definitions, depth, &mut steps)?;
                }
                ensure!(!steps.is_empty(), "scenario {name} has no steps");
                scenarios.push(Scenario { name, steps });
            }
        }
        Ok(Self { name: suite_name.to_owned(), scenarios })
    }
}

impl Scenario {
    /// Whether it sets a limit or reads a usage, for which the machine needs controllers of cgroups.
    pub(crate) fn needs_controllers(&self) -> bool {
        const WORDS: [&str; 6] = ["blkio", "cpu", "mem_limit", "memory", "pids", "/stats"];
        let mut actions = self.steps.iter().map(|step| step.action.to_lowercase());
        actions.any(|action| WORDS.iter().any(|word| action.contains(word)))
    }

    /// Whether a shell step (`$ COMMAND`) contains the name of this program as a word.
    pub(crate) fn runs(&self, program: &str) -> bool {
        let has_program = |command: &str| command.split([' ', '(']).any(|word| word == program);
        self.steps.iter().any(|step| step.action.starts_with("$ ") && has_program(&step.action))
    }
}

fn parse_sections(text: &str) -> Result<Vec<Section>> {
    let mut sections: Vec<Section> = vec![];
    for line in text.lines() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if line.starts_with("== ") || line.starts_with("define ") {
            sections.push(Section { heading: line.to_owned(), lines: vec![] });
            continue;
        }
        let section =
            sections.last_mut().with_context(|| format!("{line:?} is outside of a scenario"))?;
        match (line.strip_prefix("  "), section.lines.last_mut()) {
            (Some(rest), Some(step)) => *step = format!("{step}\n{rest}"),
            (Some(_), None) => bail!("{line:?} is indented, but continues no step"),
            (None, _) => section.lines.push(line.to_owned()),
        }
    }
    Ok(sections)
}

/// Expands a title like `stop {created,running}` to scenario names, each with its `${each}` word.
fn variants(title: &str) -> Vec<(String, &str)> {
    let plain = || vec![(title.to_owned(), "")];
    let Some((before, rest)) = title.split_once('{') else { return plain() };
    let Some((words, after)) = rest.split_once('}') else { return plain() };
    words.split(',').map(|word| (format!("{before}{word}{after}"), word)).collect()
}

/// Adds the step in `line` to `steps`, or all steps of the definition that its first word names.
fn expand(
    line: &str,
    definitions: &HashMap<&str, &[String]>,
    depth: usize,
    steps: &mut Vec<Step>,
) -> Result<()> {
    ensure!(depth < DEPTH_MAX, "the definition of {line:?} uses itself");
    let (name, arguments) = first_word(line);
    let Some(lines) = definitions.get(name) else {
        steps.push(Step::parse(line));
        return Ok(());
    };
    // In a definition, `${args}` are all arguments, which `${first}` and `${rest}` divide.
    let (first, rest) = first_word(arguments);
    for template in *lines {
        let filled = template
            .replace("${first}", first)
            .replace("${rest}", rest)
            .replace("${args}", arguments);
        expand(filled.trim_end(), definitions, depth + 1, steps)?;
    }
    Ok(())
}

pub(crate) fn first_word(text: &str) -> (&str, &str) {
    text.split_once([' ', '\n']).unwrap_or((text, ""))
}

impl Step {
    fn parse(line: &str) -> Self {
        let mut rest = line.strip_prefix("- ").unwrap_or(line);
        let mut step = Self {
            line: line.split_whitespace().collect::<Vec<_>>().join(" "),
            is_preparation: line.starts_with("- "),
            ..Self::default()
        };
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let last_marker = |text: &str| {
            let markers = [" :: ", " <> ", " => ", " ?? ", " ... "].into_iter();
            let found = markers.filter_map(|marker| Some((text.rfind(marker)?, marker)));
            found.max()
        };
        while let Some((start, marker)) = last_marker(rest) {
            let text = rest[start + marker.len()..].trim();
            match marker.trim() {
                "::" => step.selection = words(text),
                "<>" => step.baselines = words(text),
                "=>" => step.saved_as = Some(text.to_owned()),
                "??" => step.error_phrase = Some(text.to_owned()),
                _ => step.condition = Some(text.to_owned()),
            }
            rest = &rest[..start];
        }
        rest.clone_into(&mut step.action);
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definitions_and_variants_are_expanded() {
        let shared = "define get\nGET /${args}\n";
        let suite = Suite::parse("s", shared, "== {a,b} c\nget ${each}\n  {}").unwrap();
        let scenarios = suite.scenarios.iter();
        let found: Vec<_> =
            scenarios.map(|scenario| (&*scenario.name, &*scenario.steps[0].action)).collect();
        assert_eq!(found, [("a c", "GET /a\n{}"), ("b c", "GET /b\n{}")]);
    }

    #[test]
    fn modifiers_follow_the_action_in_any_order() {
        let step = Step::parse("- $ a | b => c :: d !e ?? No such <> f g ... h: 1");
        assert!(step.is_preparation);
        assert_eq!(step.action, "$ a | b");
        assert_eq!(step.saved_as.unwrap(), "c");
        assert_eq!(step.selection, ["d", "!e"]);
        assert_eq!(step.error_phrase.unwrap(), "No such");
        assert_eq!(step.baselines, ["f", "g"]);
        assert_eq!(step.condition.unwrap(), "h: 1");
    }

    #[test]
    fn invalid_files_are_refused() {
        for (text, expected) in [
            ("GET /", "outside of a scenario"),
            ("== a\n  GET /", "continues no step"),
            ("== a", "has no steps"),
            ("== {a,a}\nGET /", "two scenarios are named a"),
            ("define d\nd\n== a\nd", "uses itself"),
        ] {
            let error = Suite::parse("s", "", text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
