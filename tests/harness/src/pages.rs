//! The commands in the pages of the manual, which tests run as they are written.
//!
//! In a `console` block, a line with a prompt is a command, and the lines after it are its output.
//! CONTRIBUTING.md describes the comments with which a page prepares its test.

mod output;
mod run;

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};

use crate::playground::LAPTOP;

pub use run::{Mode, run_page, run_sections};

#[derive(Debug)]
pub struct Step {
    /// Index of the machine that runs it: 0 for `machine-1`, or [`LAPTOP`].
    pub machine: usize,
    pub command: String,
    /// Indexes of the page's lines that show the output.
    output: Range<usize>,
    /// Whether it is in a comment, which readers do not see.
    is_hidden: bool,
}

#[derive(Debug, Default)]
pub struct Page {
    lines: Vec<String>,
    steps: Vec<Step>,
    pub tested_blocks: usize,
    pub untested_blocks: usize,
}

impl Page {
    pub fn read(path: &Path) -> Result<Self> {
        let name = || path.display().to_string();
        Self::parse(&std::fs::read_to_string(path).with_context(name)?).with_context(name)
    }

    fn parse(text: &str) -> Result<Self> {
        let mut page = Self { lines: text.lines().map(str::to_owned).collect(), ..Self::default() };
        let lines: Vec<&str> = text.lines().collect();
        let mut start = 0;
        while let Some(&line) = lines.get(start) {
            let closing = match line {
                "<!-- test" => "-->",
                _ if line.starts_with("```") => "```",
                _ => {
                    ensure!(line.trim() != "```console", "line {}: an indented block", start + 1);
                    start += 1;
                    continue;
                }
            };
            let length = lines[start + 1..].iter().position(|line| *line == closing);
            let end = start + 1 + length.with_context(|| format!("line {}: no end", start + 1))?;
            let above = lines[..start].iter().rfind(|line| !line.is_empty()).unwrap_or(&"");
            if let Some(file) = above.strip_prefix("<!-- save on ") {
                page.steps.push(saving_step(file, &lines[start + 1..end])?);
            } else if line == "```console" && above.starts_with("<!-- untested: ") {
                page.untested_blocks += 1;
            } else if line == "```console" || closing == "-->" {
                page.tested_blocks += usize::from(closing == "```");
                page.add_steps(&lines, start + 1..end, closing == "-->")?;
            }
            start = end + 1;
        }
        Ok(page)
    }

    fn add_steps(&mut self, lines: &[&str], block: Range<usize>, is_hidden: bool) -> Result<()> {
        let mut index = block.start;
        while index < block.end {
            let Some((machine, first_line)) = split_prompt(lines[index]) else {
                bail!("line {}: a block starts with `laptop$ ` or `machine-1# `", index + 1);
            };
            let mut command = first_line.to_owned();
            index += 1;
            let has_document = first_line.contains("<<EOF") || first_line.contains("<<'EOF'");
            while index < block.end
                && (command.ends_with('\\') || has_document && !command.ends_with("\nEOF"))
            {
                command = format!("{command}\n{}", lines[index]);
                index += 1;
            }
            let next = (index..block.end).find(|next| split_prompt(lines[*next]).is_some());
            let output = index..next.unwrap_or(block.end);
            index = output.end;
            self.steps.push(Step { machine, command, output, is_hidden });
        }
        Ok(())
    }
}

fn split_prompt(line: &str) -> Option<(usize, &str)> {
    if let Some(command) = line.strip_prefix("laptop$ ") {
        return Some((LAPTOP, command));
    }
    let (number, command) = line.strip_prefix("machine-")?.split_once("# ")?;
    Some((number.parse::<usize>().ok()?.checked_sub(1).filter(|index| *index < LAPTOP)?, command))
}

/// The step that writes a block to a file. `target` is like `laptop as compose.yaml -->`.
fn saving_step(target: &str, content: &[&str]) -> Result<Step> {
    let parse = || {
        let (host, file) = target.strip_suffix(" -->")?.split_once(" as ")?;
        let prompt = if host == "laptop" { "laptop$ ".to_owned() } else { format!("{host}# ") };
        Some((split_prompt(&prompt)?.0, file))
    };
    let (machine, file) = parse().with_context(|| format!("{target:?} is not HOST as FILE -->"))?;
    let command = format!("cat > {file} <<'END_OF_FILE'\n{}\nEND_OF_FILE", content.join("\n"));
    Ok(Step { machine, command, output: 0..0, is_hidden: true })
}

/// The directory `docs` of the repository.
#[must_use]
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

/// The visible commands in one section of a guide, such as `troubleshooting.md#Full disk`.
///
/// # Panics
/// If the page or section is missing or invalid, or has no commands.
#[must_use]
pub fn steps(section: &str) -> Vec<Step> {
    let (file, heading) = section.split_once('#').expect("the name has a heading");
    let content = std::fs::read_to_string(directory().join("howto").join(file));
    let content = content.expect("the page exists");
    let start = content.split_once(&format!("\n## {heading}\n"));
    let (_, rest) = start.unwrap_or_else(|| panic!("{section} is missing"));
    let text = rest.split_once("\n## ").map_or(rest, |(text, _)| text);
    let mut steps = Page::parse(text).expect("the section is valid").steps;
    steps.retain(|step| !step.is_hidden);
    assert!(!steps.is_empty(), "{section} has no commands");
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_and_comments_become_steps() {
        let text = "<!-- test\nlaptop$ prepare\n-->\n\n<!-- save on machine-2 as a.txt -->\n```text\nA\n```\n\
                    ```console\nmachine-1# one \\\n  two\noutput\nlaptop$ cat <<EOF\nB\nEOF\n```\n\
                    <!-- untested: needs a GPU -->\n\n```console\nanything\n```\n";
        let page = Page::parse(text).unwrap();
        let steps: Vec<_> = page
            .steps
            .iter()
            .map(|step| (step.machine, step.command.as_str(), step.output.len(), step.is_hidden))
            .collect();
        let expected = [
            (LAPTOP, "prepare", 0, true),
            (1, "cat > a.txt <<'END_OF_FILE'\nA\nEND_OF_FILE", 0, true),
            (0, "one \\\n  two", 1, false),
            (LAPTOP, "cat <<EOF\nB\nEOF", 0, false),
        ];
        assert_eq!(steps, expected);
        assert_eq!((page.tested_blocks, page.untested_blocks), (1, 1));
        for invalid in ["```console\nls\n```\n", "```console\nlaptop$ ls\n", "  ```console\n"] {
            assert!(Page::parse(invalid).is_err(), "{invalid}");
        }
    }
}
