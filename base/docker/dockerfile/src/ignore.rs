//! The files of a build context that a `.dockerignore` file leaves out.

use types::text_file;

use crate::pattern::PathPattern;

/// Maximum number of patterns, each of which is compared with every file.
const PATTERNS_MAX: usize = 10_000;

/// The patterns of a `.dockerignore` file. The last one that matches a file counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ignore {
    rules: Vec<IgnoreRule>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct IgnoreRule {
    line_number: usize,
    pattern: PathPattern,
    /// Whether the line starts with `!`, which includes matching files again.
    is_exception: bool,
}

impl Ignore {
    /// Parses the text of a file.
    ///
    /// # Errors
    /// If a pattern is malformed, or there are too many.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::of_lines(lines(text), |line| format!("line {}", line.number))
    }

    /// Parses the values of `COPY --exclude`, which have no comments. Each counts as one line.
    ///
    /// # Errors
    /// If a pattern is malformed.
    pub fn of_patterns(patterns: &[String]) -> Result<Self, String> {
        let texts = patterns.iter().filter(|text| !text.is_empty()).zip(1..);
        let lines = texts.map(|(text, number)| Line::new(text, number));
        Self::of_lines(lines, |_| "--exclude".to_owned())
    }

    /// `describe_line` names a line in errors.
    fn of_lines<'a>(
        lines: impl Iterator<Item = Line<'a>>,
        describe_line: impl Fn(&Line<'a>) -> String,
    ) -> Result<Self, String> {
        let mut rules = Vec::new();
        for line in lines {
            text_file::check_value(line.text)
                .map_err(|problem| format!("{}: {problem}", describe_line(&line)))?;
            // A lone `!` has no pattern, which is an error.
            let pattern = PathPattern::new(line.pattern).filter(|_| !line.pattern.is_empty());
            let invalid = || format!("{}: invalid pattern {:?}", describe_line(&line), line.text);
            rules.push(IgnoreRule {
                line_number: line.number,
                pattern: pattern.ok_or_else(invalid)?,
                is_exception: line.is_exception,
            });
            if rules.len() > PATTERNS_MAX {
                return Err(format!("more than {PATTERNS_MAX} patterns"));
            }
        }
        Ok(Self { rules })
    }

    /// The patterns of a file for a client of BuildKit, which filters its files itself: without a
    /// leading slash, and exceptions with `!`. They are not validated here; the client does that.
    #[must_use]
    pub fn client_patterns(text: &str) -> Vec<String> {
        lines(text)
            .map(|line| match line.pattern.trim_start_matches('/') {
                // A line such as `/` or `!` has no path, and is passed on as written.
                "" => line.text.to_owned(),
                path if line.is_exception => format!("!{path}"),
                path => path.to_owned(),
            })
            .collect()
    }

    /// The number of the line that excludes a file; `None` if the file belongs to the context.
    #[must_use]
    pub fn line(&self, path: &str) -> Option<usize> {
        let deciding_rule = self.rules.iter().rev().find(|rule| rule.pattern.covers(path));
        deciding_rule.filter(|rule| !rule.is_exception).map(|rule| rule.line_number)
    }

    /// Whether an ignored directory can be skipped, because no exception can match inside it.
    #[must_use]
    pub fn skips_below(&self, directory: &str) -> bool {
        let mut exceptions = self.rules.iter().filter(|rule| rule.is_exception);
        !exceptions.any(|rule| {
            // An exception for the directory or for a parent also applies to the files in it.
            let comparison = rule.pattern.compare(directory);
            comparison.may_match_below || comparison.covers
        })
    }
}

/// A line that is neither empty nor a comment.
struct Line<'a> {
    number: usize,
    text: &'a str,
    /// The text without the `!` of an exception.
    pattern: &'a str,
    is_exception: bool,
}

impl<'a> Line<'a> {
    fn new(text: &'a str, number: usize) -> Self {
        let exception = text.strip_prefix('!').map(str::trim);
        Self { number, text, pattern: exception.unwrap_or(text), is_exception: exception.is_some() }
    }
}

fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    text.lines()
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        .map(|(line, number)| Line::new(line, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_matching_pattern_counts() {
        let lines_1_to_4 = "# caf\u{fffd}\n*.log\n!keep.log\n/only-root\r\n";
        let lines_5_to_8 = "**/deep.txt\ndir/*\n!dir/kept\n  spaced  \n";
        let ignore = Ignore::parse(&format!("{lines_1_to_4}{lines_5_to_8}")).unwrap();
        for (path, excluding_line) in [
            ("a.log", Some(2)),
            ("keep.log", None),
            ("sub/b.log", None),
            ("only-root", Some(4)),
            ("only-root/below", Some(4)),
            ("sub/only-root", None),
            ("sub/x/deep.txt", Some(5)),
            ("dir", None),
            ("dir/gone", Some(6)),
            ("dir/kept/k", None),
            ("spaced", Some(8)),
        ] {
            assert_eq!(ignore.line(path), excluding_line, "{path}");
        }
        // The exception in line 7 prevents that `dir` is skipped as a whole.
        assert!(!ignore.skips_below("dir"));
        assert!(ignore.skips_below("other"));
    }

    #[test]
    fn client_patterns_have_no_comments_and_no_root() {
        let text = "# a\r\n /b \r\n\r\n! /c/d\n**/ä";
        assert_eq!(Ignore::client_patterns(text), ["b", "!c/d", "**/ä"]);
    }

    #[test]
    fn malformed_patterns_name_their_line() {
        assert_eq!(Ignore::parse("a\n[b"), Err("line 2: invalid pattern \"[b\"".to_owned()));
        assert!(Ignore::parse("!").is_err());
        assert!(Ignore::parse("caf\u{fffd}").unwrap_err().contains("UTF-8"));
    }
}
