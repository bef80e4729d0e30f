//! Expands variables in the words of instructions and in here-documents.

use crate::glob::Glob;

/// Maximum size of a value in bytes: the kernel's limit for an environment variable.
pub const VALUE_BYTES_MAX: usize = 128 << 10;
/// Maximum nesting depth of variables, as in `${a:-${b:-c}}`.
const DEPTH_MAX: usize = 32;
/// Maximum number of character comparisons for matching one pattern, as in `${a/pattern/b}`.
const COMPARISONS_MAX: usize = 50_000_000;
/// Maximum number of characters of a text that its error message quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// Returns the value of a variable; `None` if it is not set.
type Lookup<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// The kind of a text, which determines the meaning of its quotes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TextKind {
    Word,
    Heredoc,
}

/// The treatment of escape characters. A pattern keeps them, because it interprets them itself.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Escapes {
    Removed,
    Kept,
}

/// The name of a variable that was used but is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unset(pub String);

/// Replaces variables, in the forms of BuildKit.
pub struct Expander<'a> {
    /// The escape character of the Dockerfile: a backslash or a backtick.
    escape: char,
    lookup: &'a Lookup<'a>,
    /// Unset variables, in the order of their use.
    pub unset: Vec<Unset>,
}

impl<'a> Expander<'a> {
    pub fn new(escape: char, lookup: &'a Lookup<'a>) -> Self {
        Self { escape, lookup, unset: Vec::new() }
    }

    /// Expands a word, and removes its quotes.
    ///
    /// # Errors
    /// If the syntax is invalid, a required variable is not set or the result is too long.
    pub fn word(&mut self, text: &str) -> Result<String, String> {
        self.expand(text, TextKind::Word)
    }

    /// Expands a here-document, in which quotes are plain characters.
    pub fn document(&mut self, text: &str) -> Result<String, String> {
        self.expand(text, TextKind::Heredoc)
    }

    fn expand(&mut self, text: &str, kind: TextKind) -> Result<String, String> {
        if !text.contains(['$', '"', '\'', self.escape]) {
            return Ok(text.to_owned());
        }
        let mut expansion = Expansion { rest: text, depth: 0, kind, expander: self };
        let expanded = expansion.expand_until(None, Escapes::Removed);
        expanded.map_err(|problem| {
            let start: String = text.chars().take(QUOTED_CHARS_MAX).collect();
            format!("failed to process \"{start}\": {problem}")
        })
    }
}

/// The state while one text is expanded. `rest` is the part that has not been read.
struct Expansion<'a, 'lookup> {
    rest: &'a str,
    /// Number of open `${`.
    depth: usize,
    kind: TextKind,
    expander: &'a mut Expander<'lookup>,
}

impl Expansion<'_, '_> {
    fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn next(&mut self) -> Option<char> {
        let mut chars = self.rest.chars();
        let next = chars.next();
        self.rest = chars.as_str();
        next
    }

    /// Expands up to the character `end`, which is removed, or with `None` to the end of the text.
    fn expand_until(&mut self, end: Option<char>, escapes: Escapes) -> Result<String, String> {
        let mut result = String::new();
        loop {
            let Some(character) = self.next() else {
                return match end {
                    None => Ok(result),
                    Some(end) => Err(format!("syntax error: missing '{end}'")),
                };
            };
            if Some(character) == end {
                return Ok(result);
            }
            match character {
                '\'' if self.kind == TextKind::Word => self.single_quoted(&mut result)?,
                '"' if self.kind == TextKind::Word => self.double_quoted(&mut result)?,
                '$' => result.push_str(&self.variable()?),
                character if character == self.expander.escape => {
                    if escapes == Escapes::Kept {
                        // `Glob` only knows the backslash as its escape character.
                        result.push('\\');
                    }
                    result.extend(self.next());
                }
                character => result.push(character),
            }
            check_size(&result)?;
        }
    }

    fn single_quoted(&mut self, result: &mut String) -> Result<(), String> {
        let (text, rest) = self.rest.split_once('\'').ok_or_else(|| unclosed_quote("single"))?;
        result.push_str(text);
        self.rest = rest;
        Ok(())
    }

    fn double_quoted(&mut self, result: &mut String) -> Result<(), String> {
        loop {
            match self.next() {
                Some('"') => return Ok(()),
                Some('$') => result.push_str(&self.variable()?),
                // Only `"`, `$` and the escape character can be escaped here. Before any other
                // character, the escape character stays in the result.
                Some(escape) if escape == self.expander.escape => match self.peek() {
                    Some(next) if ['"', '$', escape].contains(&next) => result.extend(self.next()),
                    Some(_) => result.push(escape),
                    None => {}
                },
                Some(character) => result.push(character),
                None => return Err(unclosed_quote("double")),
            }
            check_size(result)?;
        }
    }

    /// Expands the variable after a dollar sign.
    fn variable(&mut self) -> Result<String, String> {
        if self.peek() != Some('{') {
            let name = self.take_name();
            return Ok(match name.as_str() {
                "" => "$".to_owned(),
                name => self.look_up(name).unwrap_or_default(),
            });
        }
        self.next();
        let name = self.take_name();
        if name.is_empty() {
            return Err("syntax error: bad substitution".to_owned());
        }
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(format!("more than {DEPTH_MAX} nested variables"));
        }
        let value = self.apply_modifier(&name);
        self.depth -= 1;
        value
    }

    /// Takes the name of a variable. A name that begins with a digit ends at the first non-digit.
    fn take_name(&mut self) -> String {
        let is_number = self.peek().is_some_and(|first| first.is_ascii_digit());
        let is_part = |next: char| {
            if is_number { next.is_ascii_digit() } else { next.is_alphanumeric() || next == '_' }
        };
        let end = self.rest.find(|next| !is_part(next)).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        name.to_owned()
    }

    fn look_up(&mut self, name: &str) -> Option<String> {
        let value = (self.expander.lookup)(name);
        if value.is_none() {
            self.expander.unset.push(Unset(name.to_owned()));
        }
        value
    }

    /// Expands the rest of `${name...}`: the closing brace, or a modifier such as `:-default`.
    fn apply_modifier(&mut self, name: &str) -> Result<String, String> {
        let unsupported =
            |modifier: &str| Err(format!("unsupported modifier ({modifier}) in substitution"));
        let unclosed = || "syntax error: missing '}'".to_owned();
        let mut modifier = self.next().ok_or_else(unclosed)?;
        let empty_counts_as_unset = modifier == ':';
        if empty_counts_as_unset {
            modifier = self.next().ok_or_else(unclosed)?;
        }
        match modifier {
            '}' if !empty_counts_as_unset => Ok(self.look_up(name).unwrap_or_default()),
            '-' | '+' | '?' => {
                let word = self.expand_until(Some('}'), Escapes::Removed)?;
                let counts_as_set = |value: &String| !(empty_counts_as_unset && value.is_empty());
                // `-` gives a default, `+` replaces a value that is set, and `?` requires a value.
                match (modifier, self.look_up(name).filter(counts_as_set)) {
                    ('+', None) => Ok(String::new()),
                    ('+', Some(_)) | ('-', None) => Ok(word),
                    (_, Some(value)) => Ok(value),
                    (_, None) if word.is_empty() => {
                        Err(format!("{name}: is not allowed to be unset"))
                    }
                    (_, None) => Err(format!("{name}: {word}")),
                }
            }
            '#' | '%' if !empty_counts_as_unset => {
                let value = self.look_up(name).unwrap_or_default();
                self.strip_match(&value, modifier)
            }
            '/' if !empty_counts_as_unset => {
                let value = self.look_up(name).unwrap_or_default();
                self.replace_matches(&value)
            }
            other if empty_counts_as_unset => unsupported(&format!(":{other}")),
            other => unsupported(&other.to_string()),
        }
    }

    /// Removes the start (`#`) or end (`%`) that matches a pattern: the shortest one, or the
    /// longest one if the modifier is doubled.
    fn strip_match(&mut self, value: &str, modifier: char) -> Result<String, String> {
        let is_longest = self.peek() == Some(modifier);
        if is_longest {
            self.next();
        }
        let mut pattern = Glob::of_shell(&self.expand_until(Some('}'), Escapes::Kept)?);
        let mut chars: Vec<char> = value.chars().collect();
        // A suffix is matched as a prefix of the reversed text.
        if modifier == '%' {
            pattern = pattern.reversed();
            chars.reverse();
        }
        check_work(chars.len(), &pattern)?;
        let mut lengths = pattern.prefix_lengths(&chars);
        let removed = if is_longest { lengths.last() } else { lengths.next() };
        let mut kept = chars[removed.unwrap_or(0)..].to_vec();
        if modifier == '%' {
            kept.reverse();
        }
        Ok(kept.into_iter().collect())
    }

    /// Replaces the first match of a pattern, or all if the slash is doubled.
    fn replace_matches(&mut self, value: &str) -> Result<String, String> {
        let replaces_all = self.peek() == Some('/');
        if replaces_all {
            self.next();
        }
        let pattern = Glob::of_shell(&self.expand_until(Some('/'), Escapes::Kept)?);
        let replacement = self.expand_until(Some('}'), Escapes::Removed)?;
        let chars: Vec<char> = value.chars().collect();
        // A match is tried at each position, and with `*` it can read the whole rest of the value.
        let chars_per_position = if pattern.has_star() { chars.len() } else { 1 };
        check_work(chars.len().saturating_mul(chars_per_position), &pattern)?;
        let mut result = String::new();
        let mut at = 0;
        while at < chars.len() {
            let matched = pattern.prefix_lengths(&chars[at..]).last();
            // An empty match would not advance, so it counts as none.
            match matched.filter(|length| *length > 0) {
                Some(length) => {
                    result.push_str(&replacement);
                    check_size(&result)?;
                    at += length;
                    if !replaces_all {
                        break;
                    }
                }
                None => {
                    result.push(chars[at]);
                    at += 1;
                }
            }
        }
        result.extend(&chars[at..]);
        Ok(result)
    }
}

fn unclosed_quote(kind: &str) -> String {
    format!("unexpected end of statement while looking for matching {kind}-quote")
}

fn check_size(result: &str) -> Result<(), String> {
    if result.len() > VALUE_BYTES_MAX {
        Err(format!("the result has more than {VALUE_BYTES_MAX} bytes"))
    } else {
        Ok(())
    }
}

/// Rejects a match that would take too long: each character is compared with the whole pattern.
fn check_work(chars_read: usize, pattern: &Glob) -> Result<(), String> {
    if chars_read.saturating_mul(pattern.part_count()) > COMPARISONS_MAX {
        Err("the value is too long for this pattern".to_owned())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
