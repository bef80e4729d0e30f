//! Commands in the pages of `docs/howto`, which tests run as they are written.

use std::path::Path;

#[derive(Debug)]
pub struct Step {
    /// Index of the machine that runs it: 0 for `machine-1`.
    pub machine: usize,
    pub command: String,
}

/// Reads the commands in the `console` blocks of a page, or of one section if `page` is like
/// `troubleshooting.md#Full disk`. Each line starts with a prompt such as `machine-1# `.
///
/// # Panics
/// If the page or section is missing, has no commands, or has a line without a prompt.
#[must_use]
pub fn steps(page: &str) -> Vec<Step> {
    let file = before(page, "#");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/howto").join(file);
    let content = std::fs::read_to_string(path).expect("the page exists");
    let text = match page.split_once('#') {
        Some((_, heading)) => {
            section_text(&content, heading).unwrap_or_else(|| panic!("{page} is missing"))
        }
        None => content.as_str(),
    };
    let blocks = text.split("```console\n").skip(1);
    let lines = blocks.flat_map(|block| before(block, "```").lines());
    let parse_step = |line: &str| {
        let (number, command) = line.strip_prefix("machine-")?.split_once("# ")?;
        let machine = number.parse::<usize>().ok()?.checked_sub(1)?;
        Some(Step { machine, command: command.to_owned() })
    };
    let steps: Vec<Step> = lines
        .map(|line| {
            parse_step(line).unwrap_or_else(|| panic!("{page}: a line without a prompt: {line}"))
        })
        .collect();
    assert!(!steps.is_empty(), "{page} has no commands");
    steps
}

fn section_text<'a>(content: &'a str, heading: &str) -> Option<&'a str> {
    let (_, rest) = content.split_once(&format!("\n## {heading}\n"))?;
    Some(before(rest, "\n## "))
}

/// The text before the first `delimiter`, or all of it if there is none.
fn before<'a>(text: &'a str, delimiter: &str) -> &'a str {
    text.split_once(delimiter).map_or(text, |(start, _)| start)
}
