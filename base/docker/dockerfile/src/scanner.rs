//! Splits a file into directives and instructions, with their continued lines and here-documents.

use types::text_file;

use crate::heredoc::{Heredoc, opened_heredocs};
use crate::rule::CheckOptions;
use crate::{Error, Lines};

/// Maximum size of a file in bytes.
const FILE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of instructions. It is far above the 500 layers that overlayfs supports.
const INSTRUCTIONS_MAX: usize = 10_000;
/// Instructions that can have here-documents.
const WITH_HEREDOCS: [&str; 4] = ["ADD", "COPY", "RUN", "ONBUILD"];
/// The escape character of a file without the directive `escape`.
pub(crate) const DEFAULT_ESCAPE: char = '\\';

/// Settings in comments at the start of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directives {
    /// Continues lines and escapes characters.
    pub(crate) escape: char,
    /// The settings for warnings.
    pub(crate) check: CheckOptions,
}

/// An instruction whose arguments were not interpreted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RawInstruction {
    /// The keyword as written, such as `RUN`.
    pub(crate) name: String,
    pub(crate) arguments: String,
    pub(crate) lines: Lines,
    pub(crate) heredocs: Vec<Heredoc>,
    /// The comments right above it, without `#`.
    pub(crate) comments: Vec<String>,
    /// Whether one of its continuation lines is empty.
    pub(crate) has_empty_continuation: bool,
}

/// Converts a file to text with LF line endings.
///
/// # Errors
/// If the file is too large, or is not text.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    if bytes.len() > FILE_BYTES_MAX {
        let size = bytes.len();
        let message =
            format!("the Dockerfile has {size} bytes: at most {FILE_BYTES_MAX} are supported");
        return Err(Error { message, lines: None });
    }
    let text = text_file::decode(bytes);
    match text.lines().position(|line| line.contains('\0')) {
        Some(index) => {
            let problem = "it is not a UTF-8 text: save the file as UTF-8";
            Err(Error::instruction(Lines::at(index + 1), problem))
        }
        None => Ok(text.replace("\r\n", "\n")),
    }
}

/// Rejects instructions in which [`decode`] has replaced bytes. Comments can have any encoding.
pub(crate) fn check_values(instructions: &[RawInstruction]) -> Result<(), Error> {
    for raw in instructions {
        let heredoc_texts = raw.heredocs.iter().map(|heredoc| &heredoc.text);
        for text in heredoc_texts.chain([&raw.name, &raw.arguments]) {
            text_file::check_value(text)
                .map_err(|problem| Error::instruction(raw.lines, problem))?;
        }
    }
    Ok(())
}

/// The parts of a file that can affect its image: all except comments, empty lines, indentation and
/// the kind of line endings. `None` if the file is invalid.
#[must_use]
pub fn without_comments(bytes: &[u8]) -> Option<Vec<String>> {
    let text = decode(bytes).ok()?;
    let escape = directives(&text).ok()?.escape;
    let all = instructions(&text, escape).ok()?;
    check_values(&all).ok()?;
    let mut parts = vec![escape.to_string()];
    for RawInstruction { name, arguments, heredocs, .. } in all {
        parts.push(format!("{} {arguments}", name.to_uppercase()));
        parts.extend(heredocs.into_iter().map(|heredoc| heredoc.text));
    }
    Some(parts)
}

/// Reads the directives, which end at the first line that is not a directive.
pub(crate) fn directives(text: &str) -> Result<Directives, Error> {
    let mut directives = Directives { escape: DEFAULT_ESCAPE, check: CheckOptions::default() };
    let mut seen: Vec<String> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let Some(comment) = line.trim().strip_prefix('#') else { break };
        let Some((name, value)) = comment.split_once('=') else { break };
        let name = name.trim().to_lowercase();
        let value = value.trim();
        let fail = |message: String| Err(Error::new(Lines::at(index + 1), message));
        if !["escape", "syntax", "check"].contains(&name.as_str()) || value.is_empty() {
            break;
        }
        if seen.contains(&name) {
            return fail(format!("only one {name} parser directive can be used"));
        }
        match (name.as_str(), value) {
            ("escape", "\\") => directives.escape = '\\',
            ("escape", "`") => directives.escape = '`',
            ("escape", _) => {
                return fail(format!("invalid escape character {value:?}: use \\ or `"));
            }
            ("check", _) => directives.check = CheckOptions::parse(value),
            ("syntax", image) if !is_standard_syntax(image) => {
                return fail(format!(
                    "the syntax {image} is another language than that of Dockerfiles: only \
                     docker/dockerfile is supported"
                ));
            }
            _ => {}
        }
        seen.push(name);
    }
    Ok(directives)
}

/// Whether the image of a `syntax` directive is the standard front end, whose language this reads.
fn is_standard_syntax(image: &str) -> bool {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    let name = image.split([':', '@']).next().unwrap_or_default();
    ["docker/dockerfile", "docker/dockerfile-upstream"].contains(&name)
}

pub(crate) fn instructions(text: &str, escape: char) -> Result<Vec<RawInstruction>, Error> {
    let mut scanner = Scanner { lines: text.lines().collect(), next: 0, escape };
    let mut instructions = Vec::new();
    let mut comments = Vec::new();
    while let Some(line) = scanner.next_line() {
        let line = line.trim_start();
        if let Some(comment) = line.strip_prefix('#') {
            comments.push(comment.trim().to_owned());
            continue;
        }
        if let Some(instruction) = scanner.instruction(line, std::mem::take(&mut comments))? {
            instructions.push(instruction);
        }
        if instructions.len() > INSTRUCTIONS_MAX {
            let problem = format!("more than {INSTRUCTIONS_MAX} instructions");
            return Err(Error::new(Lines::at(scanner.next), problem));
        }
    }
    Ok(instructions)
}

struct Scanner<'a> {
    lines: Vec<&'a str>,
    /// Index of the next line. It equals the number of the line read last, which counts from 1.
    next: usize,
    escape: char,
}

impl<'a> Scanner<'a> {
    fn next_line(&mut self) -> Option<&'a str> {
        let line = self.lines.get(self.next)?;
        self.next += 1;
        Some(line)
    }

    /// Completes the instruction that begins with this line; `None` if it is empty.
    fn instruction(
        &mut self,
        line: &str,
        comments: Vec<String>,
    ) -> Result<Option<RawInstruction>, Error> {
        let first_line = self.next;
        let mut has_empty_continuation = false;
        let mut continued = self.continued_part(line);
        let mut joined = continued.unwrap_or(line).to_owned();
        while continued.is_some()
            && let Some(line) = self.next_line()
        {
            let text = line.trim_start();
            if text.is_empty() {
                has_empty_continuation = true;
            } else if !text.starts_with('#') {
                continued = self.continued_part(line);
                joined.push_str(continued.unwrap_or(line));
            }
        }
        let joined = joined.trim();
        if joined.is_empty() {
            return Ok(None);
        }
        let (name, arguments) = joined.split_once(char::is_whitespace).unwrap_or((joined, ""));
        let arguments = arguments.trim_start();
        let allows_heredocs = WITH_HEREDOCS.contains(&name.to_uppercase().as_str());
        let mut heredocs =
            if allows_heredocs { opened_heredocs(arguments, self.escape) } else { Vec::new() };
        for heredoc in &mut heredocs {
            self.read_heredoc(heredoc, first_line)?;
        }
        Ok(Some(RawInstruction {
            name: name.to_owned(),
            arguments: arguments.to_owned(),
            lines: Lines { first: first_line, last: self.next },
            heredocs,
            comments,
            has_empty_continuation,
        }))
    }

    /// Reads the text of a here-document, whose instruction starts at the number `first_line`.
    fn read_heredoc(&mut self, heredoc: &mut Heredoc, first_line: usize) -> Result<(), Error> {
        while let Some(line) = self.next_line() {
            if heredoc.is_ended_by(line) {
                return Ok(());
            }
            heredoc.text.push_str(line);
            heredoc.text.push('\n');
        }
        Err(Error::new(Lines { first: first_line, last: self.next }, "unterminated heredoc"))
    }

    /// The line without the escape character at its end, if that continues it. A doubled escape
    /// character does not.
    fn continued_part<'b>(&self, line: &'b str) -> Option<&'b str> {
        let start = line.trim_end_matches([' ', '\t']).strip_suffix(self.escape)?;
        (!start.ends_with(self.escape)).then_some(start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name, arguments, first line and last line of each instruction.
    fn scan(text: &str) -> Vec<(String, String, usize, usize)> {
        let found = instructions(text, '\\').unwrap().into_iter();
        found.map(|raw| (raw.name, raw.arguments, raw.lines.first, raw.lines.last)).collect()
    }

    #[test]
    fn continued_lines_are_joined() {
        let lines =
            ["", r"  RUN a \  ", "# no", r"  b \", "", " c # yes", r"\", r"ENV x\\", r"CMD y \"];
        let expected = [("RUN", "a   b  c # yes", 2, 6), ("ENV", r"x\\", 7, 8), ("CMD", "y", 9, 9)]
            .map(|(name, text, first, last)| (name.to_owned(), text.to_owned(), first, last));
        assert_eq!(scan(&lines.join("\n")), expected);
    }

    #[test]
    fn comments_only_count_in_documents_and_directives() {
        let plain = without_comments(b"FROM a\nRUN <<E\nb\nE\n").unwrap();
        for (text, is_same) in [
            ("# base\r\n\r\nFROM a\r\n  # why\r\n  RUN <<E\r\nb\r\nE\r\n", true),
            ("FROM a\nRUN <<E\n# why\nb\nE\n", false),
            ("# escape=`\nFROM a\nRUN <<E\nb\nE\n", false),
        ] {
            assert_eq!(without_comments(text.as_bytes()).unwrap() == plain, is_same, "{text}");
        }
    }

    #[test]
    fn documents_belong_to_their_instruction() {
        let text = "RUN <<A cat <<-B\n# one \\\nA\n\ttwo\n\tB\nCMD <<C";
        let found = instructions(text, '\\').unwrap();
        assert_eq!(found[0].lines, Lines { first: 1, last: 5 });
        assert_eq!(found[0].heredocs[0].text, "# one \\\n");
        assert_eq!(found[0].heredocs[1].content(), "two\n");
        assert!(found[1].heredocs.is_empty(), "`CMD` has no here-documents");
        // An indented delimiter does not end the document.
        let error = instructions("RUN <<A\n A", '\\').unwrap_err();
        assert_eq!(error.lines, Some(Lines { first: 1, last: 2 }));
    }

    #[test]
    fn byte_order_marks_utf16_and_crlf_are_decoded() {
        let text = "FROM a\nRUN é";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            text.replace('\n', "\r\n").into_bytes(),
            [&[0xff, 0xfe], &utf16[..]].concat(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
    }

    #[test]
    fn binary_and_large_files_are_rejected() {
        for bytes in [&b"a\0"[..], &[b'a'; FILE_BYTES_MAX + 1]] {
            assert!(decode(bytes).is_err());
        }
    }

    #[test]
    fn directives_are_at_the_start() {
        let escape = |text| directives(text).map(|found| found.escape);
        assert_eq!(escape("# syntax = docker/dockerfile:1\n#ESCAPE=`\n"), Ok('`'));
        assert_eq!(escape("# comment\n# escape=`\n"), Ok('\\'));
        assert_eq!(escape("# a=b\n# escape=`\n"), Ok('\\'));
    }

    #[test]
    fn invalid_directives_are_rejected() {
        for wrong in ["# escape=x", "# escape=`\n# escape=`", "# syntax=example.com/other"] {
            assert!(directives(wrong).is_err(), "{wrong}");
        }
    }
}
