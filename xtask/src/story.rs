//! `story`: builds the programs and runs the story test. Also checks that its table has all guides.

use std::path::Path;

use anyhow::Result;

use crate::{build, packages};

const TABLE: &str = "tests/chaos/story/steps.txt";
const GUIDES: &str = "docs/howto";

pub(crate) fn run(options: &[&str]) -> Result<()> {
    packages::require_root("story")?;
    packages::install(packages::PLAYGROUND);
    let programs = build::programs_with(&["swarm-chaos"])?;
    build::run_in_lab(&programs, "swarm-chaos", &[&["story"], options].concat())
}

/// Each guide has a step, or the table gives a reason why it has none.
pub(crate) fn check_guides(root: &Path, errors: &mut Vec<String>) -> Result<()> {
    let mut guides = Vec::new();
    for entry in std::fs::read_dir(root.join(GUIDES))? {
        guides.push(entry?.file_name().to_string_lossy().into_owned());
    }
    guides.retain(|name| name.ends_with(".md"));
    errors.extend(compare(&std::fs::read_to_string(root.join(TABLE))?, &guides));
    Ok(())
}

fn compare(table: &str, guides: &[String]) -> Vec<String> {
    let mut named = Vec::new();
    for line in table.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["guide", ref names @ ..] => named.extend_from_slice(names),
            ["omit", name, _reason, ..] => named.push(name),
            _ => {}
        }
    }
    let missing = guides.iter().filter(|guide| !named.contains(&guide.as_str())).map(|guide| {
        format!("{TABLE}: {GUIDES}/{guide} has no step: add one, or a line `omit {guide} REASON`")
    });
    let unknown = named.iter().filter(|name| !guides.iter().any(|guide| guide == *name));
    missing.chain(unknown.map(|name| format!("{TABLE}: {GUIDES}/{name} does not exist"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guide_needs_a_step_or_a_reason() {
        let guides = ["a.md".to_owned(), "b.md".to_owned()];
        for (table, error_count) in [
            ("step x\n  guide a.md b.md", 0),
            ("step x\n  guide a.md\nomit b.md It needs a browser.", 0),
            ("step x\n  guide a.md\nomit b.md", 1),
            ("step x\n  guide a.md\n# guide b.md", 1),
            ("step x\n  guide a.md b.md c.md", 1),
        ] {
            assert_eq!(compare(table, &guides).len(), error_count, "{table}");
        }
    }
}
