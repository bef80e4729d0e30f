//! Converts the help texts of the programs to man pages and to the daemon's configuration file.
//! `reference` converts them to pages of the manual.
//!
//! It parses the output of `--help`, so that the programs need no code that only packaging uses.

pub(crate) mod reference;

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::Release;

/// Maximum indentation of a term, which is an option or a command. Descriptions are indented more.
const TERM_INDENT_MAX: usize = 6;

/// The commands that the help of their group omits, but that have man pages.
const UNLISTED: [(&str, &str); 3] = [("stack", "deploy"), ("stack", "plan"), ("stack", "rollback")];

const EXAMPLES: &str = "Examples";
/// Heading of the text after the examples.
const NOTES: &str = "Notes";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Help {
    pub(super) about: String,
    usage: String,
    pub(super) sections: Vec<Section>,
}

/// A part of a help text with its own heading.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Section {
    heading: String,
    /// Each term (an option or a command) with its description.
    pub(super) entries: Vec<(String, String)>,
    /// The lines of examples or notes, which are not split into entries.
    lines: Vec<String>,
}

impl Help {
    /// Runs a program to get the help text of one of its commands.
    fn of(program: &impl Fn() -> Result<Command>, subcommand: &[String]) -> Result<Self> {
        // `-h` selects the short help of a program. Subcommands have only one help text, and need
        // `--help` because `swarmctl run -h` sets the hostname.
        let flag = if subcommand.is_empty() { "-h" } else { "--help" };
        let mut command = program()?;
        let mut output = super::output(command.args(subcommand).arg(flag))?;
        // A help that only lists the main commands names the one that lists all.
        if subcommand.is_empty() && output.contains(" help all`") {
            output = super::output(program()?.args(["help", "all"]))?;
        }
        Self::parse(&output).with_context(|| format!("{command:?}"))
    }

    /// The help texts of a program and all its commands, each with the words that select it.
    fn of_all_commands(program: &impl Fn() -> Result<Command>) -> Result<Vec<(Vec<String>, Self)>> {
        let mut all = Self::with_subcommands(program, &[])?;
        Self::add_unlisted(&mut all, |words| Self::of(program, words))?;
        Ok(all)
    }

    /// The help texts of a command and all commands below it, each with the words that select it.
    fn with_subcommands(
        program: &impl Fn() -> Result<Command>,
        words: &[String],
    ) -> Result<Vec<(Vec<String>, Self)>> {
        let help = Self::of(program, words)?;
        let names: Vec<String> = help.commands().map(str::to_owned).collect();
        let mut all = vec![(words.to_vec(), help)];
        for name in names {
            let child = [words, std::slice::from_ref(&name)].concat();
            all.extend(Self::with_subcommands(program, &child)?);
        }
        Ok(all)
    }

    /// Adds the commands of [`UNLISTED`] to `all`, and to the help of their groups.
    fn add_unlisted(
        all: &mut Vec<(Vec<String>, Self)>,
        help_of: impl Fn(&[String]) -> Result<Self>,
    ) -> Result<()> {
        for (group, name) in UNLISTED {
            let Some((_, of_group)) = all.iter_mut().find(|(words, _)| *words == [group]) else {
                continue;
            };
            let words = vec![group.to_owned(), name.to_owned()];
            let help = help_of(&words)?;
            let list = of_group.sections.iter_mut().find(|section| section.has_commands());
            let entries = &mut list.context("a group lists its commands")?.entries;
            entries.push((name.to_owned(), help.about.clone()));
            entries.sort();
            all.push((words, help));
        }
        Ok(())
    }

    fn parse(text: &str) -> Result<Self> {
        let mut help = Self::default();
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            let content = line.trim();
            let indent = line.len() - line.trim_start().len();
            if let Some(usage) = line.strip_prefix("Usage: ") {
                usage.clone_into(&mut help.usage);
            } else if indent == 0
                && let Some(heading) = line.strip_suffix(':')
            {
                help.sections.push(Section { heading: heading.to_owned(), ..Section::default() });
            } else if help.usage.is_empty() {
                append(&mut help.about, content);
            } else if indent > 0 && help.sections.is_empty() {
                // A further line of the usage, for another form of the command.
                help.usage += "\n";
                help.usage += content;
            } else {
                // A line without indentation belongs to the notes after the examples.
                if indent == 0 && help.sections.last().is_none_or(|last| last.heading != NOTES) {
                    help.sections.push(Section { heading: NOTES.to_owned(), ..Section::default() });
                }
                let section = help.sections.last_mut();
                section.context("text without a heading")?.add(line, indent);
            }
        }
        anyhow::ensure!(!help.usage.is_empty(), "the help text has no usage");
        Ok(help)
    }

    /// The names of the subcommands.
    fn commands(&self) -> impl Iterator<Item = &str> {
        let sections = self.sections.iter();
        let lists = sections.filter(|section| section.has_commands());
        lists.flat_map(|section| section.entries.iter().map(|(name, _)| name.as_str()))
    }

    /// The man page. `name` is the command with dashes, such as `swarmctl-service-ls`.
    fn man_page(&self, name: &str, man_section: u8, date: &str) -> String {
        let title = name.to_uppercase();
        let version = env!("CARGO_PKG_VERSION");
        let synopsis = escape(&self.usage).replace('\n', "\n.br\n.B ");
        let mut page = format!(".TH {title} {man_section} {date} \"swarm {version}\"\n");
        // Writing to a string does not fail.
        let _ = writeln!(page, ".SH NAME\n{} \\- {}", escape(name), escape(&self.about));
        let _ = writeln!(page, ".SH SYNOPSIS\n.B {synopsis}");
        for section in &self.sections {
            let _ = writeln!(page, ".SH {}", escape(&section.heading.to_uppercase()));
            for (term, text) in &section.entries {
                let _ = writeln!(page, ".TP\n.B {}\n{}", escape(term), escape(text));
            }
            if !section.lines.is_empty() {
                let lines: Vec<String> = section.lines.iter().map(|line| escape(line)).collect();
                // `.nf` and `.fi` enclose examples, so that man does not join their lines.
                let is_prose = section.heading == NOTES;
                let (start, end) = if is_prose { ("", "") } else { (".nf\n", "\n.fi") };
                let _ = writeln!(page, "{start}{}{end}", lines.join("\n"));
            }
        }
        let commands: Vec<String> = self
            .commands()
            .map(|command| format!(".BR {} (1)", escape(&format!("{name}-{command}"))))
            .collect();
        if !commands.is_empty() {
            let _ = writeln!(page, ".SH SEE ALSO\n{}", commands.join(" ,\n"));
        }
        page
    }
}

impl Section {
    fn has_commands(&self) -> bool {
        self.heading.ends_with("Commands")
    }

    fn add(&mut self, line: &str, indent: usize) {
        let content = line.trim();
        if matches!(self.heading.as_str(), EXAMPLES | NOTES) {
            self.lines.push(content.to_owned());
        } else if indent <= TERM_INDENT_MAX {
            let (term, text) = content.split_once("  ").unwrap_or((content, ""));
            self.entries.push((term.to_owned(), text.trim().to_owned()));
        } else if let Some((_, text)) = self.entries.last_mut() {
            append(text, content);
        }
    }
}

/// Appends the next line of a wrapped text.
fn append(text: &mut String, line: &str) {
    if !text.is_empty() {
        text.push(' ');
    }
    text.push_str(line);
}

/// Escapes text for a man page. `\&` keeps a leading dot or quote from starting a roff request.
fn escape(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-").replace('"', "\\(dq");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

/// Creates the man pages of a program and all its commands: their names and contents.
pub(super) fn man_pages(
    release: &Release,
    program: &Path,
    man_section: u8,
    date: &str,
) -> Result<Vec<(String, String)>> {
    let program_name = program.file_name().context("a program has a name")?;
    let mut pages = Vec::new();
    for (mut words, help) in Help::of_all_commands(&|| release.help_command(program))? {
        words.insert(0, program_name.display().to_string());
        let name = words.join("-");
        pages.push((format!("{name}.{man_section}"), help.man_page(&name, man_section, date)));
    }
    Ok(pages)
}

/// Creates the daemon's configuration file. It lists the options that have only a long form.
pub(super) fn daemon_options(release: &Release, program: &Path) -> Result<String> {
    let help = Help::of(&|| release.help_command(program), &[])?;
    let mut file = String::from(
        "# Options of the swarm daemon. Restart the service after a change: containers keep running.\n\
         SWARMD_OPTIONS=\"\"\n\n# Available options:\n",
    );
    let options = help.sections.iter().flat_map(|section| &section.entries);
    for (option, text) in options.filter(|(option, _)| option.starts_with("--")) {
        // Writing to a string does not fail.
        let _ = writeln!(file, "#\n#   {option}\n#       {text}");
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELP: &str = "\
Join a swarm

Usage: x join [OPTIONS] <HOST>
       x join <COMMAND>

Arguments:
  <HOST>  Manager address

Options:
      --addr <IP>
          Advertised address [default: the address that
          the manager sees]
  -q, --quiet  Suppress
               output

Examples:
  x join 10.0.0.1      Join

Other processes can read arguments.
Use a file instead.
";

    #[test]
    fn help_becomes_a_man_page() {
        let help = Help::parse(HELP).unwrap();
        let address = "Advertised address [default: the address that the manager sees]";
        let entry = |term: &str, text: &str| (term.to_owned(), text.to_owned());
        assert_eq!(
            help.sections[1].entries,
            [entry("--addr <IP>", address), entry("-q, --quiet", "Suppress output")]
        );
        let page = help.man_page("x-join", 1, "2026-12-17");
        for part in [
            ".TH X-JOIN 1 2026-12-17 ",
            "x\\-join \\- Join a swarm\n",
            ".B x join [OPTIONS] <HOST>\n.br\n.B x join <COMMAND>\n",
            ".TP\n.B \\-q, \\-\\-quiet\nSuppress output\n",
            ".SH EXAMPLES\n.nf\nx join 10.0.0.1      Join\n.fi\n",
            ".SH NOTES\nOther processes can read arguments.\nUse a file instead.\n",
        ] {
            assert!(page.contains(part), "{part:?} is missing:\n{page}");
        }
    }

    #[test]
    fn commands_are_found_under_all_headings() {
        let text = "Usage: x <COMMAND>\n\nCommon Commands:\n  run  Run\n\nCommands:\n  rm  Remove\n\n\
                    Options:\n  -h  Print help\n";
        let help = Help::parse(text).unwrap();
        assert_eq!(help.commands().collect::<Vec<_>>(), ["run", "rm"]);
    }

    #[test]
    fn unlisted_commands_get_pages_and_references() {
        let group = Help::parse("Usage: x stack <COMMAND>\n\nCommands:\n  ls  List\n").unwrap();
        let mut all = vec![(vec!["stack".to_owned()], group)];
        Help::add_unlisted(&mut all, |_| Help::parse(HELP)).unwrap();
        assert_eq!(all[0].1.commands().collect::<Vec<_>>(), ["deploy", "ls", "plan", "rollback"]);
        assert_eq!(all[1].0, ["stack", "deploy"]);
    }

    #[test]
    fn text_that_is_not_help_is_rejected() {
        assert!(Help::parse("error: unknown option\n").is_err());
    }
}
