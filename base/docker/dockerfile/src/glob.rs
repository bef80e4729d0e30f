//! Glob patterns, for one component of a path and for a shell's `${name#pattern}`.

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Char(char),
    /// `?`
    AnyChar,
    /// `*`
    Star,
    /// `[a-z]`, or `[^a-z]` if negated.
    Class {
        ranges: Vec<(char, char)>,
        is_negated: bool,
    },
}

/// A pattern with `*` and `?`, in which `\` escapes the next character.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Glob(Vec<Part>);

impl Glob {
    /// Parses a pattern of Go's `filepath.Match`, which also has classes. `None` if it is
    /// malformed.
    pub(crate) fn of_path(text: &str) -> Option<Self> {
        let mut parts = Vec::new();
        let mut chars = text.chars().peekable();
        while let Some(char) = chars.next() {
            parts.push(match char {
                '*' => Part::Star,
                '?' => Part::AnyChar,
                '\\' => Part::Char(chars.next()?),
                '[' => {
                    let is_negated = chars.next_if_eq(&'^').is_some();
                    let mut ranges = Vec::new();
                    // A class cannot be empty, so a `]` at its start is a member.
                    while ranges.is_empty() || chars.peek() != Some(&']') {
                        let first = class_member(&mut chars)?;
                        let is_range = chars.next_if_eq(&'-').is_some();
                        let last = if is_range { class_member(&mut chars)? } else { first };
                        ranges.push((first, last));
                    }
                    chars.next();
                    Part::Class { ranges, is_negated }
                }
                char => Part::Char(char),
            });
        }
        Some(Self(parts))
    }

    /// Parses the pattern of a variable, such as that in `${x#*/}`.
    pub(crate) fn of_shell(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut chars = text.chars();
        while let Some(char) = chars.next() {
            parts.push(match char {
                '*' => Part::Star,
                '?' => Part::AnyChar,
                '\\' => Part::Char(chars.next().unwrap_or('\\')),
                char => Part::Char(char),
            });
        }
        Self(parts)
    }

    /// The same pattern for a reversed text.
    pub(crate) fn reversed(mut self) -> Self {
        self.0.reverse();
        self
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the pattern contains `*`, so that the length of its matches has no limit.
    pub(crate) fn has_star(&self) -> bool {
        self.0.contains(&Part::Star)
    }

    /// Whether the whole text matches.
    pub(crate) fn matches(&self, text: &str) -> bool {
        let text: Vec<char> = text.chars().collect();
        self.prefixes(&text).last() == Some(text.len())
    }

    /// The lengths of all prefixes of `text` that match, in ascending order.
    pub(crate) fn prefixes<'a>(&'a self, text: &'a [char]) -> impl Iterator<Item = usize> + 'a {
        // `reached[i]` is true if the first `i` parts match the characters read so far.
        let mut reached = vec![false; self.0.len() + 1];
        reached[0] = true;
        self.skip_stars(&mut reached);
        (0..=text.len())
            .map_while(move |length| {
                if length > 0 {
                    reached = self.advance(&reached, text[length - 1]);
                }
                // Once no position is reached, no longer prefix can match, and the search ends.
                let is_match = reached.last() == Some(&true);
                reached.contains(&true).then_some(is_match)
            })
            .enumerate()
            .filter_map(|(length, matches)| matches.then_some(length))
    }

    /// The positions in the pattern that are reached from `reached` by reading `char`.
    fn advance(&self, reached: &[bool], char: char) -> Vec<bool> {
        let mut next = vec![false; reached.len()];
        for (at, part) in self.0.iter().enumerate().filter(|(at, _)| reached[*at]) {
            match part {
                Part::Star => next[at] = true,
                Part::AnyChar => next[at + 1] = true,
                Part::Char(expected) => next[at + 1] |= *expected == char,
                Part::Class { ranges, is_negated } => {
                    let is_member = ranges.iter().any(|(low, high)| (*low..=*high).contains(&char));
                    next[at + 1] |= is_member != *is_negated;
                }
            }
        }
        self.skip_stars(&mut next);
        next
    }

    /// Also marks the position after each reached `*`, because `*` matches the empty text.
    fn skip_stars(&self, reached: &mut [bool]) {
        for (at, part) in self.0.iter().enumerate() {
            if reached[at] && *part == Part::Star {
                reached[at + 1] = true;
            }
        }
    }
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
    fn patterns_of_paths_have_classes() {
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
    fn all_matching_starts_are_found() {
        let text: Vec<char> = "foobarbaz".chars().collect();
        let found: Vec<_> = Glob::of_shell("f*b").prefixes(&text).collect();
        assert_eq!(found, [4, 7]);
        assert_eq!(Glob::of_shell("").prefixes(&text).collect::<Vec<_>>(), [0]);
    }

    #[test]
    fn long_patterns_take_no_exponential_time() {
        let text = "a".repeat(2000);
        assert!(!Glob::of_shell(&"*a".repeat(200)).matches(&(text + "b")));
    }
}
