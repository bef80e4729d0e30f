//! Splits a command into words like a shell, without expansion.

use std::str::Chars;

/// Supports quotes and `\`. Fails if a quote is not closed, or the text ends with a `\`.
pub fn words(text: &str) -> Result<Vec<String>, String> {
    let mut words = vec![];
    // `None` between words. A started word can be empty, as in `''`.
    let mut word: Option<String> = None;
    let mut chars = text.chars();
    while let Some(character) = chars.next() {
        match character {
            '\'' => {
                let (quoted, rest) =
                    chars.as_str().split_once('\'').ok_or("a \"'\" is not closed")?;
                word.get_or_insert_default().push_str(quoted);
                chars = rest.chars();
            }
            '"' => read_double_quoted(&mut chars, word.get_or_insert_default())
                .ok_or("a '\"' is not closed")?,
            '\\' => {
                let escaped = chars.next().ok_or("no character follows the last '\\'")?;
                word.get_or_insert_default().push(escaped);
            }
            _ if character.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    Ok(words)
}

/// Appends the text up to the closing `"` to `word`; `None` if there is no such quote.
fn read_double_quoted(chars: &mut Chars<'_>, word: &mut String) -> Option<()> {
    loop {
        match chars.next()? {
            '"' => return Some(()),
            // As in a POSIX shell, a backslash only escapes these characters, and otherwise stays.
            '\\' => match chars.next()? {
                escaped @ ('"' | '\\' | '$' | '`') => word.push(escaped),
                other => word.extend(['\\', other]),
            },
            other => word.push(other),
        }
    }
}
