//! Glob patterns, for one component of a path and for a shell's `${name#pattern}`.

use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::str::Chars;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Char(char),
    /// `?`
    AnyChar,
    /// `*`
    Star,
    /// `[a-z]`, or `[^a-z]` if negated.
    Class {
        ranges: Vec<RangeInclusive<char>>,
        is_negated: bool,
    },
}

/// A pattern with `*`, `?` and, in paths, classes. `\` escapes the next character.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Glob {
    parts: Vec<Part>,
}

impl Glob {
    /// Parses a pattern of Go's `filepath.Match`, which has classes; `None` if it is malformed.
    pub(crate) fn of_path(text: &str) -> Option<Self> {
        let mut parts = Vec::new();
        let mut chars = text.chars().peekable();
        while let Some(character) = chars.next() {
            parts.push(match character {
                '*' => Part::Star,
                '?' => Part::AnyChar,
                '\\' => Part::Char(chars.next()?),
                '[' => parse_class(&mut chars)?,
                character => Part::Char(character),
            });
        }
        Some(Self { parts })
    }

    /// Parses the pattern in `${x#*/}`. It cannot be malformed: a trailing `\` stands for itself.
    pub(crate) fn of_shell(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut chars = text.chars();
        while let Some(character) = chars.next() {
            parts.push(match character {
                '*' => Part::Star,
                '?' => Part::AnyChar,
                '\\' => Part::Char(chars.next().unwrap_or('\\')),
                character => Part::Char(character),
            });
        }
        Self { parts }
    }

    /// The same pattern for a reversed text.
    pub(crate) fn reversed(mut self) -> Self {
        self.parts.reverse();
        self
    }

    pub(crate) fn part_count(&self) -> usize {
        self.parts.len()
    }

    /// Whether the pattern contains `*`, so that the length of its matches has no limit.
    pub(crate) fn has_star(&self) -> bool {
        self.parts.contains(&Part::Star)
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        let text: Vec<char> = text.chars().collect();
        self.prefix_lengths(&text).last() == Some(text.len())
    }

    /// The lengths of all prefixes of `text` that match, in ascending order.
    pub(crate) fn prefix_lengths(&self, text: &[char]) -> impl Iterator<Item = usize> {
        // `reached[i]` is true if the first `i` parts match the characters read so far.
        let mut reached = vec![false; self.parts.len() + 1];
        reached[0] = true;
        self.skip_stars(&mut reached);
        (0..=text.len())
            .map_while(move |length| {
                if length > 0 {
                    reached = self.advance(&reached, text[length - 1]);
                }
                let matching_length = (reached.last() == Some(&true)).then_some(length);
                // Once no position is reached, no longer prefix can match, and the search ends.
                reached.contains(&true).then_some(matching_length)
            })
            .flatten()
    }

    /// The positions in the pattern that are reached from `reached` by reading `character`.
    fn advance(&self, reached: &[bool], character: char) -> Vec<bool> {
        let mut next = vec![false; reached.len()];
        for (index, part) in self.parts.iter().enumerate().filter(|(index, _)| reached[*index]) {
            match part {
                Part::Star => next[index] = true,
                Part::AnyChar => next[index + 1] = true,
                Part::Char(expected) => next[index + 1] |= *expected == character,
                Part::Class { ranges, is_negated } => {
                    let is_member = ranges.iter().any(|range| range.contains(&character));
                    next[index + 1] |= is_member != *is_negated;
                }
            }
        }
        self.skip_stars(&mut next);
        next
    }

    /// Also marks the position after each reached `*`, because `*` matches the empty text.
    fn skip_stars(&self, reached: &mut [bool]) {
        for (index, part) in self.parts.iter().enumerate() {
            if reached[index] && *part == Part::Star {
                reached[index + 1] = true;
            }
        }
    }
}

/// Reads a class after its `[`, including the `]`. `None` if it is not closed.
fn parse_class(chars: &mut Peekable<Chars<'_>>) -> Option<Part> {
    let is_negated = chars.next_if_eq(&'^').is_some();
    let mut ranges = Vec::new();
    // A class cannot be empty, so a `]` at its start is a member.
    while ranges.is_empty() || chars.next_if_eq(&']').is_none() {
        let low = class_member(chars)?;
        let is_range = chars.next_if_eq(&'-').is_some();
        let high = if is_range { class_member(chars)? } else { low };
        ranges.push(low..=high);
    }
    Some(Part::Class { ranges, is_negated })
}

/// Reads one character of a class, which `\` can escape. `None` at the end of the pattern.
fn class_member(chars: &mut impl Iterator<Item = char>) -> Option<char> {
    match chars.next()? {
        '\\' => chars.next(),
        other => Some(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_patterns_have_the_syntax_of_go() {
        for (pattern, text, expected) in [
            ("*.txt", "a.txt", true),
            ("*.txt", ".txt", true),
            ("?.t[wx]t", "a.txt", true),
            ("[^a-c]", "b", false),
            ("[^a-c]", "d", true),
            ("a[[]1]", "a[1]", true),
            (r"\*a", "*a", true),
            (r"[\]\-]", "]", true),
            ("a*b*c", "aXbYbc", true),
            ("a*b*c", "aXbY", false),
            ("", "", true),
            ("é?", "éa", true),
        ] {
            let glob = Glob::of_path(pattern).unwrap();
            assert_eq!(glob.matches(text), expected, "{pattern} {text}");
        }
        for malformed in ["[", "[a", "a\\", "[]", "[a-"] {
            assert_eq!(Glob::of_path(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn all_matching_prefixes_are_found() {
        let text: Vec<char> = "foobarbaz".chars().collect();
        let found: Vec<_> = Glob::of_shell("f*b").prefix_lengths(&text).collect();
        assert_eq!(found, [4, 7]);
        assert_eq!(Glob::of_shell("").prefix_lengths(&text).collect::<Vec<_>>(), [0]);
    }

    #[test]
    fn long_patterns_take_no_exponential_time() {
        let text = "a".repeat(2000);
        assert!(!Glob::of_shell(&"*a".repeat(200)).matches(&(text + "b")));
    }
}
