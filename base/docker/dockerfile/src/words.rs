//! Splits arguments into words, and parses pairs of names and values.

/// Splits at white space outside of quotes. The words keep their quotes and escape characters.
pub(crate) fn split_words(text: &str, escape: char) -> Vec<&str> {
    let mut words = Vec::new();
    let mut word_start = None;
    let mut open_quote = None;
    let mut chars = text.char_indices();
    while let Some((offset, character)) = chars.next() {
        if open_quote.is_none() && character.is_whitespace() {
            words.extend(word_start.take().map(|start| &text[start..offset]));
            continue;
        }
        let start = *word_start.get_or_insert(offset);
        if character == escape && open_quote != Some('\'') {
            // This skips the escaped character. If there is none, the escape character is dropped.
            if chars.next().is_none() {
                if start < offset {
                    words.push(&text[start..offset]);
                }
                return words;
            }
        } else if open_quote == Some(character) {
            open_quote = None;
        } else if open_quote.is_none() && matches!(character, '"' | '\'') {
            open_quote = Some(character);
        }
    }
    words.extend(word_start.map(|start| &text[start..]));
    words
}

/// Names with values, such as those of `ENV`. Quotes are not removed, nor variables expanded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pairs {
    pub(crate) pairs: Vec<(String, String)>,
    /// Whether they have the old form `NAME all the rest`.
    pub(crate) is_legacy: bool,
}

/// Parses `A=b C="d e"`, or the old form `A all the rest`. `instruction` is the name for errors.
pub(crate) fn pairs(instruction: &str, text: &str, escape: char) -> Result<Pairs, String> {
    let words = split_words(text, escape);
    let Some(first) = words.first() else { return Ok(Pairs::default()) };
    if !first.contains('=') {
        let (name, value) = text
            .split_once(char::is_whitespace)
            .ok_or_else(|| format!("{instruction} must have two arguments"))?;
        return Ok(Pairs {
            pairs: vec![(name.to_owned(), value.trim_start().to_owned())],
            is_legacy: true,
        });
    }
    let pair = |word: &&str| match word.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(format!(
            "Syntax error - can't find = in \"{}\". Must be of the form: name=value",
            word.escape_debug()
        )),
    };
    Ok(Pairs { pairs: words.iter().map(pair).collect::<Result<_, _>>()?, is_legacy: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_keep_quoted_spaces() {
        for (text, expected) in [
            ("", &[][..]),
            ("  a  b ", &["a", "b"]),
            (r#"A="b c" D='e f'g "" "#, &[r#"A="b c""#, "D='e f'g", r#""""#]),
            (r"a\ b c\", &[r"a\ b", "c"]),
            (r#""a\" b" '\' c"#, &[r#""a\" b""#, r"'\'", "c"]),
            ("\\", &[]),
            ("\"open end", &["\"open end"]),
        ] {
            assert_eq!(split_words(text, '\\'), expected, "{text}");
        }
        assert_eq!(split_words(r"c:\ d` e", '`'), [r"c:\", "d` e"]);
    }

    #[test]
    fn pairs_have_two_forms() {
        let found = pairs("ENV", "A=b C=\"d=e\"", '\\').unwrap();
        assert_eq!(found.pairs[1], ("C".to_owned(), "\"d=e\"".to_owned()));
        let found = pairs("ENV", "A  b  c=d", '\\').unwrap();
        assert!(found.is_legacy);
        assert_eq!(found.pairs, [("A".to_owned(), "b  c=d".to_owned())]);
        for wrong in ["A", "A=b C"] {
            assert!(pairs("ENV", wrong, '\\').is_err(), "{wrong}");
        }
    }
}
