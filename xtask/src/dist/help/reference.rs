//! Converts the help texts to the reference of commands, which only the site of the manual has.
//! `commands.md` is the index, and each group of commands has a page.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{Help, NOTES, Section};

pub(crate) const INDEX: &str = "commands.md";

/// A help text with the words of its command, starting with the name of the program.
type Topic = (Vec<String>, Help);

/// The text of each page by its relative path. `programs` is the directory of the built programs.
pub(crate) fn generate(programs: &Path) -> Result<BTreeMap<String, String>> {
    let mut topics = Vec::new();
    for name in ["swarmctl", "swarmd"] {
        for (mut words, help) in Help::of_all_commands(&|| Ok(program(programs, name)))? {
            words.insert(0, name.to_owned());
            topics.push((words, help));
        }
    }
    Ok(pages(&topics))
}

/// A built program. Its environment is empty, because help texts show the values of variables.
fn program(programs: &Path, name: &str) -> Command {
    let mut command = Command::new(programs.join(name));
    command.env_clear();
    command
}

fn pages(topics: &[Topic]) -> BTreeMap<String, String> {
    let index = "# Commands\n\n\
         These pages are generated from the help texts, which `swarmctl help COMMAND` prints.\n\n\
         They describe the client [swarmctl](#swarmctl) and the daemon \
         [swarmd](commands/swarmd.md). An option that a command shares with its parent, such as \
         `--stale` and `--help`, is only listed for the parent.\n";
    let mut pages = BTreeMap::from([(INDEX.to_owned(), index.to_owned())]);
    // On a page, `swarmctl container` and its subcommands come before `swarmctl run`.
    let mut sorted: Vec<&Topic> = topics.iter().collect();
    sorted.sort_by_key(|(words, help)| words.len() == 2 && help.commands().next().is_none());
    for topic @ (words, _) in sorted {
        let group = group(topics, words);
        let page = pages.entry(path(group.as_deref())).or_insert_with(|| {
            format!(
                "# Commands: {}\n\nThis page is generated from the help texts. \
                 [Commands](../{INDEX}) lists all commands and the global options of `swarmctl`.\n",
                group.unwrap_or_default()
            )
        });
        *page += &command_text(topics, topic);
    }
    pages
}

/// The group on whose page a command is. `swarmctl` itself has none: it is on the index page.
///
/// A command with subcommands is a group, and an alias is in the group of its original. For any
/// other command, the heading in the program's help decides: `Swarm Commands` is the group `swarm`.
/// The few `Common Commands` that remain are on the index page too.
fn group(topics: &[Topic], words: &[String]) -> Option<String> {
    if words[0] == "swarmd" {
        return Some(words[0].clone());
    }
    let name = words.get(1)?;
    let help_of = |command: &[String]| Some(&topics.iter().find(|topic| topic.0 == command)?.1);
    let help = help_of(&words[..2])?;
    if help.commands().next().is_some() {
        return Some(name.clone());
    }
    if let Some(original) = alias_target(topics, words, help) {
        return group(topics, original);
    }
    let lists_command = |section: &&Section| section.entries.iter().any(|(term, _)| term == name);
    let section = help_of(&words[..1])?.sections.iter().find(lists_command)?;
    let kind = section.heading.trim_end_matches(" Commands");
    (kind != "Common").then(|| kind.to_lowercase())
}

fn path(group: Option<&str>) -> String {
    group.map_or_else(|| INDEX.to_owned(), |name| format!("commands/{name}.md"))
}

fn command_text(topics: &[Topic], (words, help): &Topic) -> String {
    let mut text = format!("\n## {}\n\n", words.join(" "));
    if let Some(target) = alias_target(topics, words, help) {
        let url = url(topics, words, target);
        return format!("{text}The same as [{}]({url}).\n", target.join(" "));
    }
    let about = escape(help.about.trim_end_matches('.'));
    text += &format!("{about}.\n\n```text\n{}\n```\n", help.usage);
    let inherited: Vec<_> = topics
        .iter()
        .filter(|(prefix, _)| prefix.len() < words.len() && words.starts_with(prefix))
        .flat_map(|(_, parent_help)| &parent_help.sections)
        .filter(|section| section.heading == "Options")
        .flat_map(|section| &section.entries)
        .collect();
    for section in &help.sections {
        text += &section_text(topics, section, words, &inherited);
    }
    text
}

/// The command of which this one is an alias (`container ls` for `ps`): a longer one with its help.
fn alias_target<'a>(topics: &'a [Topic], words: &[String], help: &Help) -> Option<&'a [String]> {
    let is_original = |(other_words, other): &&Topic| {
        other_words.len() > words.len()
            && other.about == help.about
            && other.sections == help.sections
    };
    let (original, _) = topics.iter().find(is_original)?;
    Some(original)
}

/// Renders a section of the command `words`, without the options `inherited` from its parents. A
/// section has notes, examples, or entries: an option or subcommand (*term*) with its description.
fn section_text(
    topics: &[Topic],
    section: &Section,
    words: &[String],
    inherited: &[&(String, String)],
) -> String {
    let lines = section.lines.join("\n");
    if section.heading == NOTES {
        return format!("\n{}\n", escape(&lines));
    }
    if !lines.is_empty() {
        return format!("\n```console\n{lines}\n```\n");
    }
    let mut rows = String::new();
    for entry @ (term, description) in &section.entries {
        // Where `-h` sets the hostname, the entry of `--help` differs from the parent's.
        if inherited.contains(&entry) || (term.ends_with("--help") && !inherited.is_empty()) {
            continue;
        }
        let subcommand = [words, std::slice::from_ref(term)].concat();
        let label = if section.has_commands() {
            format!("[{term}]({})", url(topics, words, &subcommand))
        } else {
            format!("`{term}`")
        };
        let [left, right] = [label, escape(description)].map(|cell| cell.replace('|', "\\|"));
        rows += &format!("| {left} | {right} |\n");
    }
    if rows.is_empty() {
        return String::new();
    }
    format!("\n| {} | |\n|---|---|\n{rows}", section.heading)
}

/// The target of a link from the section of one command to that of another.
fn url(topics: &[Topic], from: &[String], to: &[String]) -> String {
    let page = match (group(topics, from), group(topics, to)) {
        (source, target) if source == target => String::new(),
        (None, target) => path(target.as_deref()),
        (Some(_), target) => format!("../{}", path(target.as_deref())),
    };
    format!("{page}#{}", to.join("-"))
}

/// Escapes the characters that are special in Markdown, except between backticks.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        if character == '`' {
            is_code = !is_code;
        }
        if !is_code && matches!(character, '\\' | '<' | '*' | '~' | '$') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::build::{BIN_DIR_VAR, root};
    use crate::manual::anchors;

    fn built() -> PathBuf {
        std::env::var_os(BIN_DIR_VAR).expect("`cargo xtask test` runs this test").into()
    }

    #[test]
    fn reference_contains_all_commands() {
        let pages = generate(&built()).unwrap();
        for (page, anchor) in [
            (INDEX, "swarmctl-deploy"),
            ("commands/container.md", "swarmctl-ps"),
            ("commands/stack.md", "swarmctl-stack-deploy"),
            ("commands/swarmd.md", "swarmd"),
        ] {
            assert!(anchors(&pages[page]).any(|found| found == anchor), "{page} lacks {anchor}");
        }
        for (page, text) in &pages {
            for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
                let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
                let target = &pages
                    [if path.is_empty() { page.as_str() } else { path.trim_start_matches("../") }];
                let exists = anchor.is_empty() || anchors(target).any(|found| found == anchor);
                assert!(exists, "{page}: {link} does not exist");
            }
        }
    }

    #[test]
    fn commands_that_the_compose_page_calls_missing_do_not_exist() {
        let page = std::fs::read_to_string(root().join("docs/reference/compose.md")).unwrap();
        // The page has a sentence that ends like "lacks these commands: `a`, `b`."
        let (_, rest) = page.split_once("lacks these commands").unwrap();
        let (list, _) = rest.split_once('.').unwrap();
        let help =
            Help::of(&|| Ok(program(&built(), "swarmctl")), &["compose".to_owned()]).unwrap();
        for command in help.commands() {
            assert!(!list.contains(&format!("`{command}`")), "{command} exists");
        }
    }
}
