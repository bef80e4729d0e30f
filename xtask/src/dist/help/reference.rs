//! Writes and checks `docs/reference/commands.md` from the help texts, and checks `compose.md`.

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
        let mut topics = Help::with_subcommands(&|| program(name), &[]).unwrap();
        for (words, _) in &mut topics {
            words.insert(0, name.to_owned());
        }
        page += &markdown(&topics);
    }
    let path = root().join(PAGE);
    if std::env::var_os("SWARM_WRITE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    // `assert_eq!` would print the whole page twice.
    let is_current = std::fs::read_to_string(&path).unwrap() == page;
    assert!(is_current, "{PAGE} is outdated: run `{REWRITE_COMMAND}` and commit the change");
}

#[test]
fn commands_that_the_compose_page_calls_missing_do_not_exist() {
    let page = std::fs::read_to_string(root().join("docs/reference/compose.md")).unwrap();
    // The page has a sentence that ends like "lacks these commands: `a`, `b`."
    let (_, rest) = page.split_once("lacks these commands").unwrap();
    let (list, _) = rest.split_once('.').unwrap();
    let help = Help::of(program("swarmctl"), &["compose".to_owned()]).unwrap();
    for command in help.commands() {
        assert!(!list.contains(&format!("`{command}`")), "{command} exists");
    }
}

/// A built program. Its environment is empty, because help texts show the values of variables.
fn program(name: &str) -> Command {
    // By default, the programs are two levels above the test program `PROFILE/deps/TEST`.
    let profile_dir = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().to_owned();
    let path = std::env::var_os(BIN_DIR_VAR).map_or(profile_dir, PathBuf::from).join(name);
    assert!(path.exists(), "{name} is not built: run `cargo build`");
    let mut command = Command::new(path);
    command.env_clear();
    command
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
            .filter(|(prefix, _)| prefix.len() < words.len() && words.starts_with(prefix))
            .flat_map(|(_, parent_help)| &parent_help.sections)
            .filter(|section| section.heading == "Options")
            .flat_map(|section| &section.entries)
            .collect();
        for section in &help.sections {
            text += &section_text(section, words, &inherited);
        }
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
fn section_text(section: &Section, words: &[String], inherited: &[&(String, String)]) -> String {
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
        let label =
            if section.has_commands() { link(term, &subcommand) } else { format!("`{term}`") };
        let [left, right] = [label, escape(description)].map(|cell| cell.replace('|', "\\|"));
        rows += &format!("| {left} | {right} |\n");
    }
    if rows.is_empty() {
        return String::new();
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
