//! Splits a file into directives and instructions, with their continued lines and here-documents.

use std::collections::BTreeSet;

use crate::heredoc::{Heredoc, opened_heredocs};
use crate::rule::CheckOptions;
use crate::{Error, Lines};

/// Maximum size of a file in bytes.
const FILE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of instructions. It is far above the 500 layers that overlayfs supports.
const INSTRUCTIONS_MAX: usize = 10_000;
/// Instructions that can have here-documents.
const WITH_HEREDOCS: [&str; 4] = ["ADD", "COPY", "RUN", "ONBUILD"];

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
    pub(crate) has_empty_line: bool,
}

/// Converts a file to text with LF line endings. A byte order mark selects UTF-16 or UTF-8. Invalid
/// UTF-8 becomes replacement characters, which the parser only accepts in comments.
///
/// # Errors
/// If the file is too large, or is not text.
pub fn decode(bytes: &[u8]) -> Result<String, Error> {
    let refuse = |message: String| Error { message, lines: None };
    if bytes.len() > FILE_BYTES_MAX {
        return Err(refuse(format!(
            "the Dockerfile has {} bytes: at most {FILE_BYTES_MAX} are supported",
            bytes.len()
        )));
    }
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => Some(String::from_utf8_lossy(rest).into_owned()),
        bytes => Some(String::from_utf8_lossy(bytes).into_owned()),
    };
    let text = text.ok_or_else(|| not_utf8(1))?;
    match text.lines().position(|line| line.contains('\0')) {
        Some(at) => Err(not_utf8(at + 1)),
        None => Ok(text.replace("\r\n", "\n")),
    }
}

/// Rejects instructions in which [`decode`] has replaced bytes of the file.
pub(crate) fn check_encoding(bytes: &[u8], instructions: &[RawInstruction]) -> Result<(), Error> {
    // After a byte order mark of UTF-16, `decode` replaces nothing.
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return Ok(());
    }
    let lines = bytes.split(|byte| *byte == b'\n').zip(1_usize..);
    let invalid: BTreeSet<usize> = lines
        .filter(|(line, _)| std::str::from_utf8(line).is_err())
        .map(|(_, number)| number)
        .collect();
    for raw in instructions {
        let documents = raw.heredocs.iter().map(|heredoc| &heredoc.text);
        let mut texts = documents.chain([&raw.name, &raw.arguments]);
        if let Some(line) = invalid.range(raw.lines.first..=raw.lines.last).next()
            && texts.any(|text| text.contains(char::REPLACEMENT_CHARACTER))
        {
            return Err(not_utf8(*line));
        }
    }
    Ok(())
}

fn not_utf8(line: usize) -> Error {
    Error::instruction(Lines::at(line), "it is not a UTF-8 text: save the file as UTF-8")
}

fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Option<String> {
    let units = bytes.chunks(2).map(|pair| pair.try_into().ok().map(to_unit));
    String::from_utf16(&units.collect::<Option<Vec<u16>>>()?).ok()
}

/// Reads the directives, which end at the first line that is not a directive.
pub(crate) fn directives(text: &str) -> Result<Directives, Error> {
    let mut found = Directives { escape: '\\', check: CheckOptions::default() };
    let mut seen: Vec<String> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let directive = line.trim().strip_prefix('#');
        let Some((name, value)) = directive.and_then(|text| text.split_once('=')) else { break };
        let name = name.trim().to_lowercase();
        let value = value.trim();
        let fail = |message: String| Err(Error::new(Lines::at(at + 1), message));
        if !["escape", "syntax", "check"].contains(&name.as_str()) || value.is_empty() {
            break;
        }
        if seen.contains(&name) {
            return fail(format!("only one {name} parser directive can be used"));
        }
        match (name.as_str(), value) {
            ("escape", "\\" | "`") => found.escape = value.chars().next().unwrap_or('\\'),
            ("escape", _) => {
                return fail(format!("invalid escape character {value:?}: use \\ or `"));
            }
            ("check", _) => found.check = CheckOptions::parse(value),
            (_syntax, image) if !is_standard_syntax(image) => {
                return fail(format!(
                    "the syntax {image} is another language than that of Dockerfiles: only \
                     docker/dockerfile is supported"
                ));
            }
            _ => {}
        }
        seen.push(name);
    }
    Ok(found)
}

/// Whether the image in a `syntax` directive is the standard front end, whose language this parser
/// reads.
fn is_standard_syntax(image: &str) -> bool {
    let image = image.strip_prefix("docker.io/").unwrap_or(image);
    let name = image.split([':', '@']).next().unwrap_or_default();
    ["docker/dockerfile", "docker/dockerfile-upstream"].contains(&name)
}

/// Splits a file into its instructions.
pub(crate) fn instructions(text: &str, escape: char) -> Result<Vec<RawInstruction>, Error> {
    let mut scanner = Scanner { lines: text.lines().collect(), next: 0, escape };
    let mut found = Vec::new();
    let mut comments = Vec::new();
    while let Some(line) = scanner.next_line() {
        let line = line.trim_start();
        if let Some(comment) = line.strip_prefix('#') {
            comments.push(comment.trim().to_owned());
            continue;
        }
        let comments = std::mem::take(&mut comments);
        if let Some(instruction) = scanner.instruction(line, comments)? {
            found.push(instruction);
        }
        if found.len() > INSTRUCTIONS_MAX {
            let problem = format!("more than {INSTRUCTIONS_MAX} instructions");
            return Err(Error::new(Lines::at(scanner.next), problem));
        }
    }
    Ok(found)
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
        let first = self.next;
        let mut has_empty_line = false;
        let (start, mut continues) = self.without_escape(line);
        let mut joined = start.to_owned();
        while continues && let Some(line) = self.next_line() {
            let text = line.trim_start();
            if text.is_empty() {
                has_empty_line = true;
            } else if !text.starts_with('#') {
                let (part, is_continued) = self.without_escape(line);
                joined.push_str(part);
                continues = is_continued;
            }
        }
        let joined = joined.trim();
        if joined.is_empty() {
            return Ok(None);
        }
        let (name, arguments) = joined.split_once(char::is_whitespace).unwrap_or((joined, ""));
        let arguments = arguments.trim_start();
        let mut heredocs = Vec::new();
        if arguments.contains("<<") && WITH_HEREDOCS.contains(&name.to_uppercase().as_str()) {
            heredocs = opened_heredocs(arguments, self.escape);
        }
        for heredoc in &mut heredocs {
            self.read_heredoc(heredoc, first)?;
        }
        let last = self.next;
        Ok(Some(RawInstruction {
            name: name.to_owned(),
            arguments: arguments.to_owned(),
            lines: Lines { first, last },
            heredocs,
            comments,
            has_empty_line,
        }))
    }

    /// Reads the text of a here-document. `first` is the first line of its instruction.
    fn read_heredoc(&mut self, heredoc: &mut Heredoc, first: usize) -> Result<(), Error> {
        while let Some(line) = self.next_line() {
            if heredoc.is_ended_by(line) {
                return Ok(());
            }
            heredoc.text.push_str(line);
            heredoc.text.push('\n');
        }
        let last = self.next;
        Err(Error::new(Lines { first, last }, "unterminated heredoc"))
    }

    /// Removes the escape character that continues a line. Also returns whether there was one.
    fn without_escape<'b>(&self, line: &'b str) -> (&'b str, bool) {
        let start = line.trim_end_matches([' ', '\t']).strip_suffix(self.escape);
        match start {
            Some(start) if !start.ends_with(self.escape) => (start, true),
            Some(_) | None => (line, false),
        }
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
        let text = "\n  RUN a \\  \n# no\n  b \\\n\n c # yes\n\\\nENV x\\\\\nCMD y \\";
        let expected = [("RUN", "a   b  c # yes", 2, 6), ("ENV", r"x\\", 7, 8), ("CMD", "y", 9, 9)]
            .map(|(name, text, first, last)| (name.to_owned(), text.to_owned(), first, last));
        assert_eq!(scan(text), expected);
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
    fn files_of_other_systems_are_the_same() {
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
        // UTF-16 with an odd length, a NUL byte, and a file that is too large.
        for bytes in [&b"\xff\xfea"[..], b"a\0", &[b'a'; FILE_BYTES_MAX + 1]] {
            assert!(decode(bytes).is_err());
        }
    }

    #[test]
    fn directives_are_at_the_start() {
        let escape = |text| directives(text).map(|found| found.escape);
        assert_eq!(escape("# syntax = docker/dockerfile:1\n#ESCAPE=`\n"), Ok('`'));
        assert_eq!(escape("# comment\n# escape=`\n"), Ok('\\'));
        assert_eq!(escape("# a=b\n# escape=`\n"), Ok('\\'));
        for wrong in ["# escape=x", "# escape=`\n# escape=`", "# syntax=example.com/other"] {
            assert!(escape(wrong).is_err(), "{wrong}");
        }
    }
}
