//! Warnings about instructions that work, but probably not as intended.
//!
//! [`check`] finds the warnings that do not depend on variables. The build planner finds the rest.

use std::collections::BTreeMap;
use std::fmt;

use crate::rule::Rule;
use crate::{Dockerfile, Instruction, Lines, Located};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Warning {
    pub rule: Rule,
    pub message: String,
    pub lines: Lines,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = self.rule.name();
        let line = self.lines.first;
        write!(f, "{rule}: {} (line {line})", self.message)
    }
}

/// Returns the warnings that can be found without the values of variables.
#[must_use]
pub fn check(file: &Dockerfile) -> Vec<Warning> {
    let mut found = Findings { file, warnings: Vec::new() };
    found.check_stages();
    found.check_casing();
    for arg in &file.args {
        found.check_instruction(arg);
    }
    for stage in &file.stages {
        found.check_repetitions(&stage.instructions);
        for instruction in &stage.instructions {
            found.check_instruction(instruction);
        }
    }
    found.warnings
}

struct Findings<'a> {
    file: &'a Dockerfile,
    warnings: Vec<Warning>,
}

impl Findings<'_> {
    /// Adds a warning, unless a comment `# check=skip=...` turns its rule off.
    fn add<T>(&mut self, rule: Rule, located: &Located<T>, message: String) {
        if !self.file.check.skips(rule, &located.comments) {
            self.warnings.push(Warning { rule, message, lines: located.lines });
        }
    }

    fn check_stages(&mut self) {
        let mut names: Vec<&str> = Vec::new();
        for stage in &self.file.stages {
            let from = &stage.from.value;
            if from.platform == "$TARGETPLATFORM" || from.platform == "${TARGETPLATFORM}" {
                let message = "Setting platform to predefined $TARGETPLATFORM in FROM is redundant as \
                               this is the default behavior";
                self.add(Rule::RedundantTargetPlatform, &stage.from, message.to_owned());
            } else if !from.platform.is_empty() && !from.platform.contains('$') {
                let platform = &from.platform;
                let message =
                    format!("FROM --platform flag should not use constant value {platform:?}");
                self.add(Rule::FromPlatformFlagConstDisallowed, &stage.from, message);
            }
            let Some(name) = &from.name else { continue };
            let written = &from.written_name;
            if written != name {
                let message = format!("Stage name '{written}' should be lowercase");
                self.add(Rule::StageNameCasing, &stage.from, message);
            }
            let is_upper = |text: &str| text.chars().all(char::is_uppercase);
            let as_keyword = &from.keyword;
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
        let instructions = file.stages.iter().flat_map(|stage| &stage.instructions);
        let instructions = file.args.iter().chain(instructions);
        let keywords = instructions
            .map(|located| (located.keyword.as_str(), located.lines, &located.comments));
        let froms = file
            .stages
            .iter()
            .map(|stage| &stage.from)
            .map(|from| (from.keyword.as_str(), from.lines, &from.comments));
        let all: Vec<_> = keywords.chain(froms).collect();
        let is_lower = |keyword: &str| keyword.chars().all(char::is_lowercase);
        let lowercase_count = all.iter().filter(|(keyword, ..)| is_lower(keyword)).count();
        let (majority, convert): (_, fn(&str) -> String) = if lowercase_count * 2 > all.len() {
            ("lowercase", |keyword| keyword.to_lowercase())
        } else {
            ("uppercase", |keyword| keyword.to_uppercase())
        };
        let rule = Rule::ConsistentInstructionCasing;
        for (keyword, lines, comments) in all {
            if convert(keyword) != keyword && !file.check.skips(rule, comments) {
                self.warnings.push(Warning {
                    rule,
                    message: format!(
                        "Command '{keyword}' should match the case of the command majority ({majority})"
                    ),
                    lines,
                });
            }
        }
    }

    fn check_instruction(&mut self, located: &Located<Instruction>) {
        if located.has_empty_line {
            let warning = Warning {
                rule: Rule::NoEmptyContinuation,
                message: "Empty continuation line".to_owned(),
                lines: Lines::at(located.lines.last),
            };
            if !self.file.check.skips(warning.rule, &located.comments) {
                self.warnings.push(warning);
            }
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
        let names: Vec<&String> = match &located.value {
            Instruction::Arg(definitions) => definitions.iter().map(|(name, _)| name).collect(),
            Instruction::Env { pairs, .. } => pairs.iter().map(|(name, _)| name).collect(),
            _ => Vec::new(),
        };
        for name in names.into_iter().filter(|name| is_sensitive(name)) {
            let message = format!(
                "Do not use ARG or ENV instructions for sensitive data ({keyword} {name:?})"
            );
            self.add(Rule::SecretsUsedInArgOrEnv, located, message);
        }
    }

    /// Warns about repeated instructions of which only the last one in a stage has an effect.
    fn check_repetitions(&mut self, instructions: &[Located<Instruction>]) {
        let mut last: BTreeMap<&str, &Located<Instruction>> = BTreeMap::new();
        for located in instructions {
            let name = match located.value {
                Instruction::Cmd(_) => "CMD",
                Instruction::Entrypoint(_) => "ENTRYPOINT",
                Instruction::Healthcheck(_) => "HEALTHCHECK",
                _ => continue,
            };
            if let Some(earlier) = last.insert(name, located) {
                let message = format!(
                    "Multiple {name} instructions should not be used in the same stage because only the \
                     last one will be used"
                );
                self.add(Rule::MultipleInstructionsDisallowed, earlier, message);
            }
        }
    }
}

/// Whether a variable probably contains a secret.
#[must_use]
pub fn is_sensitive(name: &str) -> bool {
    const WORDS: [&str; 10] = [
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
    words.iter().any(|word| WORDS.contains(word)) && !words.contains(&"public")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The warnings for a file, each as `RULE:LINE`.
    fn rules(text: &str) -> Vec<String> {
        let file = crate::parse(text.as_bytes()).unwrap();
        let found = check(&file).into_iter();
        found.map(|warning| format!("{}:{}", warning.rule.name(), warning.lines.first)).collect()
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
            assert_eq!(rules(text), expected, "{text}");
        }
    }

    #[test]
    fn rules_have_pages() {
        let page = |rule: Rule| rule.url().rsplit('/').nth(1).map(str::to_owned);
        assert_eq!(page(Rule::JSONArgsRecommended).as_deref(), Some("json-args-recommended"));
        assert_eq!(page(Rule::UndefinedVar).as_deref(), Some("undefined-var"));
    }
}
