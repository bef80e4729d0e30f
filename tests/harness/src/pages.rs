//! Commands in the pages of `docs/howto`, which tests run as they are written.

use std::path::Path;

/// A command of a page.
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
    let file = page.split('#').next().unwrap_or(page);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/howto").join(file);
    let mut text = std::fs::read_to_string(path).expect("the page exists");
    if let Some((_, section)) = page.split_once('#') {
        let (_, rest) = text
            .split_once(&format!("\n## {section}\n"))
            .unwrap_or_else(|| panic!("{page} is missing"));
        text = rest.split("\n## ").next().unwrap_or_default().to_owned();
    }
    let blocks = text.split("```console\n").skip(1);
    let lines = blocks.flat_map(|block| block.split("```").next().unwrap_or_default().lines());
    let parse_step = |line: &str| {
        let (machine, command) = line.strip_prefix("machine-")?.split_once("# ")?;
        Some(Step {
            machine: machine.parse::<usize>().ok()?.checked_sub(1)?,
            command: command.to_owned(),
        })
    };
    let steps: Vec<Step> = lines
        .map(|line| {
            parse_step(line).unwrap_or_else(|| panic!("{page}: a line without a prompt: {line}"))
        })
        .collect();
    assert!(!steps.is_empty(), "{page} has no commands");
    steps
}
