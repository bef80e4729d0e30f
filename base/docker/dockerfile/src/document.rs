//! Parses a Dockerfile into stages with their instructions.

use crate::flags::{FlagKind, Flags};
use crate::instruction::Problem;
use crate::scanner::{self, DEFAULT_ESCAPE, RawInstruction};
use crate::{CheckOptions, Error, Instruction, Lines};

/// Maximum number of stages. Comparing their names with each other takes quadratic time.
const STAGES_MAX: usize = 1000;
const NO_STAGE: &str = "no build stage in current context";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dockerfile {
    /// The text with LF line endings, for excerpts in error messages.
    pub text: String,
    /// The escape character: a backslash, or a backtick if the `escape` directive selects it.
    pub escape: char,
    /// The settings of the directive `# check=`, which control warnings.
    pub check: CheckOptions,
    /// `ARG` instructions before the first stage.
    pub args: Vec<Located<Instruction>>,
    pub stages: Vec<Stage>,
}

/// A parsed instruction with its position and its original text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Located<T> {
    pub value: T,
    pub lines: Lines,
    /// Name of the instruction as written.
    pub keyword: String,
    /// Arguments as written, in one line.
    pub text: String,
    /// The comments right above it.
    pub comments: Vec<String>,
    /// Whether one of its continuation lines is empty, which causes a warning.
    pub has_empty_continuation: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    pub from: Located<From>,
    pub instructions: Vec<Located<Instruction>>,
}

/// The arguments of `FROM`, which starts a stage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct From {
    /// A stage, named context or image, with unexpanded variables.
    pub base: String,
    /// The value of `--platform`, with unexpanded variables. Empty for the platform of the build.
    pub platform: String,
    /// Name of the stage in lower case.
    pub name: Option<String>,
    /// Name of the stage as written. Empty if the stage has no name.
    pub written_name: String,
    /// The keyword `AS`, as written. Empty if the stage has no name.
    pub as_keyword: String,
}

/// Parses a file, which can have a byte order mark and CRLF line endings.
///
/// # Errors
/// If an instruction is invalid, even in a stage that the build would skip.
pub fn parse(bytes: &[u8]) -> Result<Dockerfile, Error> {
    let text = scanner::decode(bytes)?;
    let directives = scanner::directives(&text)?;
    let escape = directives.escape;
    let mut args = Vec::new();
    let mut stages: Vec<Stage> = Vec::new();
    let instructions = scanner::instructions(&text, escape)?;
    scanner::check_values(&instructions)?;
    for raw in instructions {
        let fail = |problem| located_error(&raw, problem);
        if raw.name.eq_ignore_ascii_case("FROM") {
            let from = From::parse(&raw.arguments).map_err(|problem| fail(problem.into()))?;
            if stages.len() == STAGES_MAX {
                return Err(Error::new(raw.lines, format!("more than {STAGES_MAX} stages")));
            }
            stages.push(Stage { from: Located::new(from, raw), instructions: Vec::new() });
            continue;
        }
        let instruction = Instruction::parse(&raw, escape).map_err(fail)?;
        match stages.last_mut() {
            Some(stage) => stage.instructions.push(Located::new(instruction, raw)),
            None if matches!(instruction, Instruction::Arg(_)) => {
                args.push(Located::new(instruction, raw));
            }
            None => return Err(Error::new(raw.lines, NO_STAGE)),
        }
    }
    if stages.is_empty() {
        return Err(match args.last() {
            None => Error::new(Lines::at(1), "file with no instructions"),
            Some(last) => Error::new(last.lines, NO_STAGE),
        });
    }
    Ok(Dockerfile { text, escape, check: directives.check, args, stages })
}

/// Parses an `ONBUILD` trigger of a base image. The trigger is not in the Dockerfile, so it and its
/// errors get `lines`, the position of the instruction that uses the image. The `escape` directive
/// of the Dockerfile does not apply to it.
pub fn parse_trigger(text: &str, lines: Lines) -> Result<Located<Instruction>, Error> {
    let in_trigger = |error: Error| {
        let message = format!("ONBUILD {text:?} of the base image: {}", error.message);
        Error::new(lines, message)
    };
    let instructions = scanner::instructions(text, DEFAULT_ESCAPE).map_err(in_trigger)?;
    let [raw] = <[RawInstruction; 1]>::try_from(instructions)
        .map_err(|_| in_trigger(Error::new(lines, "it must be one instruction")))?;
    let parsed = Instruction::parse(&raw, DEFAULT_ESCAPE)
        .map_err(|problem| in_trigger(located_error(&raw, problem)))?;
    Ok(Located { lines, ..Located::new(parsed, raw) })
}

fn located_error(raw: &RawInstruction, problem: Problem) -> Error {
    match problem {
        Problem::Arguments(text) => Error::instruction(raw.lines, text),
        Problem::Syntax(text) => Error::new(raw.lines, text),
    }
}

impl<T> Located<T> {
    fn new(value: T, raw: RawInstruction) -> Self {
        Self {
            value,
            lines: raw.lines,
            keyword: raw.name,
            text: raw.arguments,
            comments: raw.comments,
            has_empty_continuation: raw.has_empty_continuation,
        }
    }

    /// The instruction in one line, as the title of its build step.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} {}", self.keyword.to_uppercase(), self.text)
    }
}

impl From {
    fn parse(arguments: &str) -> Result<Self, String> {
        let (flags, rest) = Flags::split(arguments);
        flags.check(&[("platform", FlagKind::Single)])?;
        let words: Vec<&str> = rest.split_whitespace().collect();
        let (base, as_keyword, written_name) = match words[..] {
            [base] => (base, "", ""),
            [base, keyword, name] if keyword.eq_ignore_ascii_case("as") => (base, keyword, name),
            _ => return Err("FROM requires either one or three arguments".to_owned()),
        };
        let name = written_name.to_lowercase();
        let is_valid = name.starts_with(|first: char| first.is_ascii_lowercase())
            && name.chars().all(|symbol| symbol.is_ascii_alphanumeric() || "-_.".contains(symbol));
        if !name.is_empty() && !is_valid {
            return Err(format!(
                "invalid name for build stage: {written_name:?}, name can't start with a number or \
                 contain symbols"
            ));
        }
        Ok(Self {
            base: base.to_owned(),
            platform: flags.value("platform"),
            name: Some(name).filter(|name| !name.is_empty()),
            written_name: written_name.to_owned(),
            as_keyword: as_keyword.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_belong_to_stages() {
        let text = "ARG A=b\nfrom --platform=$P $A as One\nRUN a\nFROM one\nCMD b";
        let file = parse(text.as_bytes()).unwrap();
        let summary = |stage: &Stage| (stage.from.value.name.clone(), stage.instructions.len());
        let names_and_lengths: Vec<_> = file.stages.iter().map(summary).collect();
        assert_eq!(names_and_lengths, [(Some("one".to_owned()), 1), (None, 1)]);
        assert_eq!(file.stages[0].from.value.platform, "$P");
        assert_eq!(file.stages[0].instructions[0].lines, Lines::at(3));
    }

    #[test]
    fn errors_have_lines() {
        for (text, line, message) in [
            ("# nothing here\n", 1, "file with no instructions"),
            ("RUN a", 1, "no build stage in current context"),
            ("ARG a\n", 1, "no build stage in current context"),
            (
                "FROM a as",
                1,
                "dockerfile parse error on line 1: FROM requires either one or three arguments",
            ),
            ("FROM a\n\nENV A", 3, "ENV must have two arguments"),
            (
                "FROM a\nFROM a AS 1a",
                2,
                "dockerfile parse error on line 2: invalid name for build stage: \"1a\", name can't \
                 start with a number or contain symbols",
            ),
        ] {
            let error = parse(text.as_bytes()).unwrap_err();
            assert_eq!((error.lines, error.message.as_str()), (Some(Lines::at(line)), message));
        }
    }

    #[test]
    fn other_encodings_are_only_accepted_in_comments() {
        // A byte order mark, CRLF line endings, and Latin-1 characters in two comments.
        let file =
            parse(b"\xef\xbb\xbf# J\xfcrgen\r\nFROM a\r\nRUN b \\\r\n# \xe9\r\n c\r\n").unwrap();
        assert_eq!(file.stages[0].instructions[0].title(), "RUN b  c");
        // Latin-1 in an instruction and in a here-document, a NUL byte, and truncated UTF-16.
        for (bytes, lines) in [
            (&b"FROM a\nRUN echo \xfc"[..], Lines::at(2)),
            (&b"FROM a\nCOPY <<E /f\n# \xfc\nE"[..], Lines { first: 2, last: 4 }),
            (&b"FROM a\n\nRUN \0"[..], Lines::at(3)),
            (&b"\xff\xfea"[..], Lines::at(1)),
        ] {
            let error = parse(bytes).unwrap_err();
            assert_eq!(error.lines, Some(lines));
            assert!(error.message.contains("UTF-8"), "{error}");
        }
    }

    #[test]
    fn triggers_are_single_instructions() {
        let lines = Lines::at(7);
        let trigger = parse_trigger("copy . /x", lines).unwrap();
        assert_eq!((trigger.lines, trigger.title().as_str()), (lines, "COPY . /x"));
        for text in ["", "RUN a\nRUN b", "COPY a", "NOPE"] {
            assert_eq!(parse_trigger(text, lines).unwrap_err().lines, Some(lines));
        }
    }
}
