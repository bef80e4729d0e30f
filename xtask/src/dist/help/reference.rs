//! Writes and checks `docs/reference/commands.md`, which has the content of the man pages.

use std::path::PathBuf;
use std::process::Command;

use super::{Help, NOTES, Section};
use crate::build::{BIN_DIR_VAR, root};

const PAGE: &str = "docs/reference/commands.md";

const REWRITE_COMMAND: &str = "SWARM_WRITE_DOCS=1 cargo xtask test -p xtask reference_page";

/// A help text with the words of its command, starting with the name of the program.
type Topic = (Vec<String>, Help);

#[test]
fn reference_page_contains_all_commands() {
    let mut page = format!(
        "# Commands\n\n\
         This page is generated from the help texts: `{REWRITE_COMMAND}`.\n\n\
         It describes the client [swarmctl](#swarmctl) and the daemon [swarmd](#swarmd). An option that \
         a command shares with its parent, such as `--stale` and `--help`, is only listed for the parent.\n"
    );
    for name in ["swarmctl", "swarmd"] {
        let mut topics = Help::all(&|| program(name), Vec::new()).unwrap();
        for (words, _) in &mut topics {
            words.insert(0, name.to_owned());
        }
        page += &markdown(&topics);
    }
    let path = root().join(PAGE);
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page,
        "{PAGE} is outdated: run `{REWRITE_COMMAND}` and commit the change"
    );
}

#[test]
fn commands_that_the_compose_page_calls_missing_do_not_exist() {
    let page = std::fs::read_to_string(root().join("docs/reference/compose.md")).unwrap();
    let (_, rest) = page.split_once("lacks these commands").unwrap();
    let (list, _) = rest.split_once('.').unwrap();
    let help = Help::of(program("swarmctl"), &["compose".to_owned()]).unwrap();
    for command in help.commands() {
        assert!(!list.contains(&format!("`{command}`")), "{command} exists");
    }
}

/// A built program. Its environment is empty, because help texts show the values of variables.
fn program(name: &str) -> Command {
    // target/<triple>/<profile>/deps/<test>
    let test = std::env::current_exe().unwrap();
    let profile_dir = test.ancestors().nth(2).unwrap().to_owned();
    let directory = std::env::var_os(BIN_DIR_VAR).map_or(profile_dir, PathBuf::from);
    let path = directory.join(name);
    assert!(path.exists(), "{name} is not built: run `cargo build`");
    let mut program = Command::new(path);
    program.env_clear();
    program
}

/// A section for each command of a program.
fn markdown(topics: &[Topic]) -> String {
    let mut text = String::new();
    for (words, help) in topics {
        text += &format!("\n## {}\n\n", words.join(" "));
        if let Some(target) = alias_target(topics, words, help) {
            text += &format!("The same as {}.\n", link(&target.join(" "), target));
            continue;
        }
        let about = escape(help.about.trim_end_matches('.'));
        text += &format!("{about}.\n\n```text\n{}\n```\n", help.usage);
        let inherited: Vec<_> = topics
            .iter()
            .filter(|(parent, _)| parent.len() < words.len() && words.starts_with(parent))
            .flat_map(|(_, parent)| &parent.sections)
            .filter(|section| section.heading == "Options")
            .flat_map(|section| &section.entries)
            .collect();
        for section in &help.sections {
            text += &section_text(section, words, &inherited);
        }
    }
    text
}

/// The command of which this one is an alias: `container ls` for `ps`.
fn alias_target<'a>(topics: &'a [Topic], words: &[String], help: &Help) -> Option<&'a [String]> {
    let is_original = |(other_words, other): &&Topic| {
        other_words.len() > words.len()
            && other.about == help.about
            && other.sections == help.sections
    };
    let (original, _) = topics.iter().find(is_original)?;
    Some(original)
}

/// Renders a section of the command `words`, without the options `inherited` from its parents.
fn section_text(section: &Section, words: &[String], inherited: &[&(String, String)]) -> String {
    let lines = section.lines.join("\n");
    if section.heading == NOTES {
        return format!("\n{}\n", escape(&lines));
    }
    if !lines.is_empty() {
        return format!("\n```console\n{lines}\n```\n");
    }
    // Where `-h` sets the hostname, the entry of `--help` differs from the parent's: omit it too.
    let is_inherited_help = |term: &str| term.ends_with("--help") && !inherited.is_empty();
    let rows: String = section
        .entries
        .iter()
        .filter(|entry| !inherited.contains(entry) && !is_inherited_help(&entry.0))
        .map(|(term, text)| {
            let term = if section.has_commands() {
                link(term, &[words, std::slice::from_ref(term)].concat())
            } else {
                format!("`{term}`")
            };
            let [term, text] = [term, escape(text)].map(|cell| cell.replace('|', "\\|"));
            format!("| {term} | {text} |\n")
        })
        .collect();
    if rows.is_empty() {
        return rows;
    }
    format!("\n| {} | |\n|---|---|\n{rows}", section.heading)
}

fn link(text: &str, words: &[String]) -> String {
    format!("[{text}](#{})", words.join("-"))
}

/// Escapes the characters that are special in Markdown, except between backticks.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_code = false;
    for character in text.chars() {
        is_code ^= character == '`';
        if !is_code && matches!(character, '\\' | '<' | '*' | '~' | '$') {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
