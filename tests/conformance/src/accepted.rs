//! The accepted differences from Docker in `differences.txt`, and the page that lists them.
//!
//! ```text
//! == SECTION
//! DESCRIPTION, which a line with four spaces can continue
//!   why REASON
//!   at FILE/SCENARIO: FACT = VALUE
//! ```

use anyhow::{Context, Result, bail, ensure};

use crate::compare::Difference;
use crate::facts::{covers, matches};

/// A difference and the reason why it stays.
#[derive(Debug)]
struct Row {
    section: String,
    description: String,
    reason: String,
    locations: Vec<Location>,
}

/// Where a difference appears: `at FILE/SCENARIO: FACT [= VALUE]`. In each part, `*` is any text.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// `FILE/SCENARIO`.
    pub(crate) scenario: String,
    /// The path of a value in an answer, such as `HostConfig.Memory`.
    pub(crate) fact: String,
    /// The value that swarmd has instead of Docker's.
    value: String,
}

#[derive(Debug)]
pub(crate) struct Accepted(Vec<Row>);

impl Accepted {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut rows: Vec<Row> = vec![];
        let mut section = "";
        let text = text.replace("\n    ", " ");
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if let Some(name) = line.strip_prefix("== ") {
                section = name;
                continue;
            }
            match (line.strip_prefix("  "), rows.last_mut()) {
                (None, _) => rows.push(Row {
                    section: section.to_owned(),
                    description: line.to_owned(),
                    reason: String::new(),
                    locations: vec![],
                }),
                (Some(detail), Some(row)) => row.add_detail(detail)?,
                (Some(_), None) => bail!("{line:?} belongs to no difference"),
            }
        }
        for row in &rows {
            let Row { section, description, reason, .. } = row;
            ensure!(!reason.is_empty(), "{section}: {description:?} needs a line `why REASON`");
        }
        Ok(Self(rows))
    }

    pub(crate) fn locations(&self) -> impl Iterator<Item = &Location> {
        self.0.iter().flat_map(|row| &row.locations)
    }

    /// Removes the accepted differences of a scenario, and returns the locations that accept them.
    pub(crate) fn remove_from(
        &self,
        scenario: &str,
        differences: &mut Vec<Difference>,
    ) -> Vec<&Location> {
        let locations: Vec<_> =
            self.locations().filter(|location| matches(&location.scenario, scenario)).collect();
        let mut used = vec![];
        differences.retain(|difference| {
            let accepting: Vec<_> =
                locations.iter().copied().filter(|location| location.accepts(difference)).collect();
            used.extend_from_slice(&accepting);
            accepting.is_empty()
        });
        used
    }

    /// One Markdown table for each section.
    #[cfg(test)]
    pub(crate) fn tables(&self) -> String {
        let mut page = String::new();
        for rows in self.0.chunk_by(|row, next| row.section == next.section) {
            page += &format!("\n## {}\n\n| difference | reason |\n|---|---|\n", rows[0].section);
            for row in rows {
                let [text, reason] =
                    [&row.description, &row.reason].map(|cell| cell.replace('|', r"\|"));
                page += &format!("| {text} | {reason} |\n");
            }
        }
        page
    }
}

impl Location {
    /// Whether the fact of a difference, or an object around it, and swarmd's value match.
    pub(crate) fn accepts(&self, difference: &Difference) -> bool {
        covers(&self.fact, &difference.fact) && matches(&self.value, &difference.ours)
    }
}

impl Row {
    fn add_detail(&mut self, detail: &str) -> Result<()> {
        if let Some(reason) = detail.strip_prefix("why ") {
            reason.clone_into(&mut self.reason);
            return Ok(());
        }
        let location = detail.strip_prefix("at ").and_then(|location| location.split_once(": "));
        let (scenario, fact_and_value) = location.with_context(|| {
            format!("{detail:?} must be `why REASON` or `at FILE/SCENARIO: FACT`")
        })?;
        let (fact, value) = fact_and_value.split_once(" = ").unwrap_or((fact_and_value, "*"));
        self.locations.push(Location {
            scenario: scenario.to_owned(),
            fact: fact.to_owned(),
            value: value.to_owned(),
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: &str = "== Part\nA is\n    `a|b`.\n  why It is safer.\n  at file/s*: A = 2\n";

    #[test]
    fn row_only_accepts_its_scenarios_facts_and_values() {
        let accepted = Accepted::parse(ROWS).unwrap();
        for (scenario, fact, ours, is_accepted) in [
            ("file/stop", "A", "2", true),
            ("file/stop", "A.b", "2", true),
            ("file/kill", "A", "2", false),
            ("file/stop", "Ab", "2", false),
            ("file/stop", "A", "3", false),
        ] {
            let mut differences = vec![Difference {
                step: String::new(),
                fact: fact.to_owned(),
                docker: "1".to_owned(),
                ours: ours.to_owned(),
            }];
            accepted.remove_from(scenario, &mut differences);
            assert_eq!(differences.is_empty(), is_accepted, "{scenario} {fact} {ours}");
        }
    }

    #[test]
    fn rows_become_a_table() {
        let table = Accepted::parse(ROWS).unwrap().tables();
        assert!(table.ends_with("|---|---|\n| A is `a\\|b`. | It is safer. |\n"), "{table}");
    }

    #[test]
    fn row_without_a_reason_is_refused() {
        let error = Accepted::parse("A differs.\n  at a/b: c").unwrap_err();
        assert!(error.to_string().contains("why REASON"), "{error}");
    }
}
