//! All output of the program. Text from the cluster is untrusted, so everything is escaped here
//! (see [`types::escape`]), except for the output of containers with `--raw`, from `swarmctl exec`,
//! or into files and pipes.

pub mod archive;
pub mod change_plan;
pub mod format;
pub mod object;
pub mod progress;
pub mod table;
pub mod task_list;

use std::fmt::Display;
use std::io::{self, BufRead as _, IsTerminal as _, Write};

pub use syntax::{human, natural};
use terminal_size::{Height, Width, terminal_size_of};
use types::escape;

use crate::error::Error;

/// Writes a line to standard output.
pub fn line(line: impl Display) -> io::Result<()> {
    text(escape::line(&line.to_string()))
}

/// Writes a text of several lines, and a line break, to standard output.
pub fn text(text: impl Display) -> io::Result<()> {
    write(&format!("{text}\n"))
}

/// Writes a text of several lines to standard output.
pub fn write(text: &str) -> io::Result<()> {
    write_all(&mut io::stdout().lock(), escape::text(text).as_bytes())
}

/// Writes a line to standard error.
pub fn note(line: impl Display) {
    note_text(escape::line(&line.to_string()));
}

/// Prints each text as a warning on standard error.
pub fn warnings(texts: &[impl Display]) {
    for text in texts {
        note(format_args!("warning: {text}"));
    }
}

/// Writes a text of several lines, and a line break, to standard error.
pub fn note_text(text: impl Display) {
    prompt(format!("{text}\n"));
}

/// Writes a text to standard error without a line break. Errors are ignored.
pub fn prompt(text: impl Display) {
    drop(write_all(&mut io::stderr().lock(), escape::text(&text.to_string()).as_bytes()));
}

/// Performs a request for each key (a name or ID), and prints the keys for which it succeeds. A
/// failure does not prevent the other requests.
pub async fn each<T>(
    keys: Vec<String>,
    mut request: impl AsyncFnMut(String) -> Result<T, tonic::Status>,
) -> Result<(), Error> {
    let mut errors = vec![];
    for key in keys {
        match request(key.clone()).await {
            Ok(_) => line(key)?,
            Err(status) => errors.push(status.into()),
        }
    }
    Error::join(errors)
}

/// Prompts the user for confirmation. Without a terminal, it fails and recommends `--force`.
pub async fn confirm(warning: &str) -> Result<bool, Error> {
    confirm_or_recommend(warning, "--force").await
}

/// Like [`confirm`], but recommends `flag`, which skips the prompt in this command.
pub async fn confirm_or_recommend(warning: &str, flag: &str) -> Result<bool, Error> {
    if !io::stdin().is_terminal() {
        let problem = format!("cannot prompt for confirmation: use {flag}");
        return Err(Error::Usage(problem));
    }
    note(format!("{warning} Continue? [y/N]"));
    // This thread must keep answering the pings of a remote manager, or the connection closes.
    let response = tokio::task::spawn_blocking(|| io::stdin().lock().lines().next()).await;
    // A read error counts as no.
    Ok(matches!(response, Ok(Some(Ok(line))) if matches!(line.trim(), "y" | "Y" | "yes")))
}

/// Replaces the last `drawn_lines` lines on a terminal of this width. The escape sequences move the
/// cursor up (`A`), erase a line (`2K`) and erase the rest of the screen (`J`).
pub fn redraw(stream: Stream, drawn_lines: usize, lines: &[String], width: usize) {
    let mut out = String::new();
    if drawn_lines > 0 {
        out.push_str(&format!("\x1b[{drawn_lines}A"));
    }
    for line in lines {
        // A line that wraps would count twice when the cursor moves up.
        let line: String = escape::value(line).chars().take(width).collect();
        out.push_str(&format!("\x1b[2K{line}\n"));
    }
    out.push_str("\x1b[J");
    drop(program(stream, out.as_bytes()));
}

/// The number of columns, if standard output is a terminal.
pub fn terminal_width() -> Option<usize> {
    terminal_size_of(io::stdout()).map(|(Width(width), _)| width.into())
}

/// Breaks a line at spaces, and inside a word only if that is longer than a line. The further lines
/// are indented more than the first. Each ends with a line break.
pub fn wrap(line: &str, width: usize) -> String {
    let indent = (line.len() - line.trim_start_matches(' ').len() + 2).min(width / 2);
    let mut out = String::new();
    let mut rest = line;
    let mut room = width.max(1);
    while let Some((limit, _)) = rest.char_indices().nth(room) {
        let space =
            if rest[limit..].starts_with(' ') { Some(limit) } else { rest[..limit].rfind(' ') };
        let end = space.filter(|end| !rest[..*end].trim().is_empty()).unwrap_or(limit);
        out += &format!("{}\n{:indent$}", rest[..end].trim_end(), "");
        rest = rest[end..].trim_start();
        room = (width - indent).max(1);
    }
    out + rest + "\n"
}

/// Standard output for a text that changes. A terminal shows the latest text only.
#[derive(Default)]
pub struct Screen {
    drawn_lines: usize,
}

impl Screen {
    /// Only a terminal receives the `notes`, below the text.
    pub fn show(&mut self, text: &str, notes: impl Iterator<Item = String>) -> io::Result<()> {
        let Some((Width(width), Height(height))) = terminal_size_of(io::stdout()) else {
            return write(text);
        };
        let lines: Vec<String> = text.lines().map(str::to_owned).chain(notes).collect();
        // The cursor needs a line of its own, and cannot return to lines that have left the screen.
        let visible = lines.len().min(usize::from(height).saturating_sub(1));
        redraw(Stream::Stdout, self.drawn_lines, &lines[..visible], width.into());
        self.drawn_lines = visible;
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// Writes a line of container output behind a prefix. A terminal receives colors but no other
/// control sequences. Files and pipes receive the exact bytes.
pub fn container_line(stream: Stream, prefix: &str, line: &[u8]) -> io::Result<()> {
    let raw = false;
    container_text(stream, prefix, line, "\n", raw)
}

/// Like [`container_line`], with `end` instead of the line break. With `raw`, a terminal also
/// receives the exact bytes.
pub(crate) fn container_text(
    stream: Stream,
    prefix: &str,
    line: &[u8],
    end: &str,
    raw: bool,
) -> io::Result<()> {
    let is_terminal = match stream {
        Stream::Stdout => io::stdout().is_terminal(),
        Stream::Stderr => io::stderr().is_terminal(),
    };
    let out = container_bytes(prefix, line, end, is_terminal && !raw);
    program(stream, &out)
}

/// Writes exact bytes, such as the output of a program that the user has executed in a container.
pub fn program(stream: Stream, bytes: &[u8]) -> io::Result<()> {
    match stream {
        Stream::Stdout => write_all(&mut io::stdout().lock(), bytes),
        Stream::Stderr => write_all(&mut io::stderr().lock(), bytes),
    }
}

fn container_bytes(prefix: &str, line: &[u8], end: &str, is_escaped: bool) -> Vec<u8> {
    let mut out = escape::line(prefix).into_owned().into_bytes();
    if is_escaped {
        let line = String::from_utf8_lossy(line);
        out.extend(escape::colored_line(&line).as_bytes());
    } else {
        out.extend(line);
    }
    out.extend(end.as_bytes());
    out
}

fn write_all(stream: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes)?;
    stream.flush()
}

/// Appends a line to a text such as that of `inspect --pretty`. Line breaks in it are escaped.
pub fn push_line(page: &mut String, line: impl Display) {
    page.push_str(&escape::line(&line.to_string()));
    page.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_output_is_escaped_on_terminals_only() {
        // Green text, a sequence that clears the screen, and invalid UTF-8. Only the color passes.
        let line = b"\x1b[32mok\x1b[0m \x1b[2J\xff";
        let is_escaped = true;
        let shown = container_bytes("web.1@a\x1b[2J | ", line, "\n", is_escaped);
        assert_eq!(
            String::from_utf8(shown).unwrap(),
            "web.1@a\\u001b[2J | \x1b[32mok\x1b[0m \\u001b[2J\u{fffd}\x1b[0m\n"
        );
        let exact = container_bytes("", line, "", !is_escaped);
        assert_eq!(exact, line);
    }
}
