//! Warnings about instructions that work, but probably not as intended.
//!
//! [`check`] finds the warnings that do not depend on variables. The build planner finds the rest.

use std::collections::BTreeMap;

use crate::rule::Rule;
use crate::{Dockerfile, Instruction, Lines, Located};

#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}: {message} (line {})", rule.name(), lines.first)]
pub struct Warning {
    pub rule: Rule,
    pub message: String,
    pub lines: Lines,
}

/// Returns the warnings that can be found without the values of variables.
#[must_use]
pub fn check(file: &Dockerfile) -> Vec<Warning> {
    let mut checker = Checker { file, warnings: Vec::new() };
    checker.check_stages();
    checker.check_casing();
    for arg in &file.args {
        checker.check_instruction(arg);
    }
    for stage in &file.stages {
        checker.check_repetitions(&stage.instructions);
        for instruction in &stage.instructions {
            checker.check_instruction(instruction);
        }
    }
    checker.warnings
}

/// The keyword of an instruction as written, with the position and comments of the instruction.
struct Keyword<'a> {
    text: &'a str,
    lines: Lines,
    comments: &'a [String],
}

impl<'a> Keyword<'a> {
    fn of<T>(located: &'a Located<T>) -> Self {
        Self { text: &located.keyword, lines: located.lines, comments: &located.comments }
    }
}

struct Checker<'a> {
    file: &'a Dockerfile,
    warnings: Vec<Warning>,
}

impl Checker<'_> {
    /// Adds a warning, unless a comment `# check=skip=...` turns its rule off.
    fn add_at(&mut self, rule: Rule, lines: Lines, comments: &[String], message: String) {
        if !self.file.check.skips(rule, comments) {
            self.warnings.push(Warning { rule, message, lines });
        }
    }

    fn add<T>(&mut self, rule: Rule, located: &Located<T>, message: String) {
        self.add_at(rule, located.lines, &located.comments, message);
    }

    fn check_platform(&mut self, from: &Located<crate::From>) {
        let platform = &from.value.platform;
        let is_constant = !platform.is_empty() && !platform.contains('$');
        if platform == "$TARGETPLATFORM" || platform == "${TARGETPLATFORM}" {
            let message = "Setting platform to predefined $TARGETPLATFORM in FROM is redundant as \
                           this is the default behavior";
            self.add(Rule::RedundantTargetPlatform, from, message.to_owned());
        } else if is_constant {
            let message =
                format!("FROM --platform flag should not use constant value {platform:?}");
            self.add(Rule::FromPlatformFlagConstDisallowed, from, message);
        }
    }

    /// Checks the `FROM` line of each stage: its platform, its `AS` and its name.
    fn check_stages(&mut self) {
        let mut names: Vec<&str> = Vec::new();
        for stage in &self.file.stages {
            self.check_platform(&stage.from);
            let from = &stage.from.value;
            let Some(name) = &from.name else { continue };
            let written = &from.written_name;
            if written != name {
                let message = format!("Stage name '{written}' should be lowercase");
                self.add(Rule::StageNameCasing, &stage.from, message);
            }
            let is_upper = |text: &str| text.chars().all(char::is_uppercase);
            let as_keyword = &from.as_keyword;
            let from_keyword = &stage.from.keyword;
            if is_upper(as_keyword) != is_upper(from_keyword) {
                let message =
                    format!("'{as_keyword}' and '{from_keyword}' keywords' casing do not match");
                self.add(Rule::FromAsCasing, &stage.from, message);
            }
            if ["scratch", "context"].contains(&name.as_str()) {
                let message =
                    format!("Stage name should not use the same name as reserved stage {name:?}");
                self.add(Rule::ReservedStageName, &stage.from, message);
            }
            if names.contains(&name.as_str()) {
                let message =
                    format!("Duplicate stage name {name:?}, stage names should be unique");
                self.add(Rule::DuplicateStageName, &stage.from, message);
            }
            names.push(name);
        }
    }

    /// Warns about instructions whose case differs from that of the majority.
    fn check_casing(&mut self) {
        let file = self.file;
        let in_stages = file.stages.iter().flat_map(|stage| &stage.instructions);
        let froms = file.stages.iter().map(|stage| Keyword::of(&stage.from));
        let keywords: Vec<_> =
            file.args.iter().chain(in_stages).map(Keyword::of).chain(froms).collect();
        let is_lower = |keyword: &&Keyword<'_>| keyword.text.chars().all(char::is_lowercase);
        let is_mostly_lower = keywords.iter().filter(is_lower).count() * 2 > keywords.len();
        let majority = if is_mostly_lower { "lowercase" } else { "uppercase" };
        for Keyword { text, lines, comments } in keywords {
            let expected = if is_mostly_lower { text.to_lowercase() } else { text.to_uppercase() };
            if text != expected {
                let message = format!(
                    "Command '{text}' should match the case of the command majority ({majority})"
                );
                self.add_at(Rule::ConsistentInstructionCasing, lines, comments, message);
            }
        }
    }

    fn check_instruction(&mut self, located: &Located<Instruction>) {
        if located.has_empty_continuation {
            let last_line = Lines::at(located.lines.last);
            let message = "Empty continuation line".to_owned();
            self.add_at(Rule::NoEmptyContinuation, last_line, &located.comments, message);
        }
        let keyword = located.keyword.to_uppercase();
        match &located.value {
            Instruction::Maintainer(_) => {
                let message = "Maintainer instruction is deprecated in favor of using label";
                self.add(Rule::MaintainerDeprecated, located, message.to_owned());
            }
            Instruction::Env { is_legacy: true, .. }
            | Instruction::Label { is_legacy: true, .. } => {
                let message = format!(
                    "\"{keyword} key=value\" should be used instead of legacy \"{keyword} key value\" \
                     format"
                );
                self.add(Rule::LegacyKeyValueFormat, located, message);
            }
            _ => {}
        }
        let variable_names: Vec<&String> = match &located.value {
            Instruction::Arg(definitions) => definitions.iter().map(|(name, _)| name).collect(),
            Instruction::Env { pairs, .. } => pairs.iter().map(|(name, _)| name).collect(),
            _ => Vec::new(),
        };
        for name in variable_names.into_iter().filter(|name| is_sensitive(name)) {
            let message = format!(
                "Do not use ARG or ENV instructions for sensitive data ({keyword} {name:?})"
            );
            self.add(Rule::SecretsUsedInArgOrEnv, located, message);
        }
    }

    /// Warns about repeated instructions of which only the last one in a stage has an effect.
    fn check_repetitions(&mut self, instructions: &[Located<Instruction>]) {
        let mut latest_by_keyword: BTreeMap<&str, &Located<Instruction>> = BTreeMap::new();
        for located in instructions {
            let name = match located.value {
                Instruction::Cmd(_) => "CMD",
                Instruction::Entrypoint(_) => "ENTRYPOINT",
                Instruction::Healthcheck(_) => "HEALTHCHECK",
                _ => continue,
            };
            if let Some(earlier) = latest_by_keyword.insert(name, located) {
                let message = format!(
                    "Multiple {name} instructions should not be used in the same stage because only the \
                     last one will be used"
                );
                self.add(Rule::MultipleInstructionsDisallowed, earlier, message);
            }
        }
    }
}

/// Whether a variable probably contains a secret. Those with the word `public` do not.
#[must_use]
pub fn is_sensitive(name: &str) -> bool {
    const SENSITIVE_WORDS: [&str; 10] = [
        "apikey",
        "auth",
        "credential",
        "credentials",
        "key",
        "password",
        "pword",
        "passwd",
        "secret",
        "token",
    ];
    let name = name.to_lowercase();
    let words: Vec<&str> = name.split('_').collect();
    words.iter().any(|word| SENSITIVE_WORDS.contains(word)) && !words.contains(&"public")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warnings for a file, each as `RULE:LINE`.
    fn warnings(text: &str) -> Vec<String> {
        let file = crate::parse(text.as_bytes()).unwrap();
        let describe =
            |warning: &Warning| format!("{}:{}", warning.rule.name(), warning.lines.first);
        check(&file).iter().map(describe).collect()
    }

    #[test]
    fn each_rule_finds_its_mistake() {
        for (text, expected) in [
            ("FROM a AS B", &["StageNameCasing:1"][..]),
            ("FROM a as b", &["FromAsCasing:1"]),
            ("FROM a AS scratch", &["ReservedStageName:1"]),
            ("FROM a AS b\nFROM a AS b", &["DuplicateStageName:2"]),
            ("FROM a\nRUN a\nrun b", &["ConsistentInstructionCasing:3"]),
            ("from a\nrun a\nRUN b", &["ConsistentInstructionCasing:3"]),
            ("FROM a\nRUN a \\\n\n b", &["NoEmptyContinuation:4"]),
            ("FROM a\nCMD [\"a\"]\nCMD [\"b\"]", &["MultipleInstructionsDisallowed:2"]),
            ("FROM a\nMAINTAINER me", &["MaintainerDeprecated:2"]),
            ("FROM a\nENV a b", &["LegacyKeyValueFormat:2"]),
            ("FROM a\nARG API_TOKEN PUBLIC_KEY", &["SecretsUsedInArgOrEnv:2"]),
            ("FROM --platform=$TARGETPLATFORM a", &["RedundantTargetPlatform:1"]),
            ("FROM --platform=linux/arm a", &["FromPlatformFlagConstDisallowed:1"]),
            ("# check=skip=all\nFROM a AS B", &[]),
            ("FROM a\n# check=skip=MaintainerDeprecated\nMAINTAINER me", &[]),
        ] {
            assert_eq!(warnings(text), expected, "{text}");
        }
    }

    #[test]
    fn rules_have_pages() {
        assert!(Rule::JSONArgsRecommended.url().ends_with("/json-args-recommended/"));
        assert!(Rule::UndefinedVar.url().ends_with("/undefined-var/"));
    }
}
