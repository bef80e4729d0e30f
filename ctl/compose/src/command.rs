//! Splits a command into words as Docker Compose does, which differs from a shell in three ways:
//!
//! - An unquoted `;`, `&`, `|`, `<` or `>` ends the command: `migrate && serve` only runs `migrate`.
//! - Outside of single quotes, a backslash escapes any character. `\n` and `\t` are a line break
//!   and a tab.
//! - `$(…)` and a text in backticks stay in their word as they are written.

#[derive(Debug, Default)]
pub(crate) struct Command {
    pub(crate) words: Vec<String>,
    /// The character at which the command has ended early.
    pub(crate) operator: Option<char>,
}

pub(crate) fn split(text: &str) -> Result<Command, String> {
    let mut command = Command::default();
    // `None` between words. A started word can be empty, as in `''`.
    let mut word: Option<String> = None;
    // The character that closes the present quote or substitution.
    let mut closing = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let kept = match (closing, character) {
            (_, '\\') if closing != Some('\'') => {
                Some(match characters.next().ok_or("no character follows the last '\\'")? {
                    'n' => '\n',
                    't' => '\t',
                    escaped => escaped,
                })
            }
            (Some(end), _) if character == end => {
                closing = None;
                matches!(end, '`' | ')').then_some(end)
            }
            (None, '\'' | '"' | '`') => {
                closing = Some(character);
                (character == '`').then_some(character)
            }
            (None, '(') if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                closing = Some(')');
                Some(character)
            }
            (None, ';' | '&' | '|' | '<' | '>') => {
                // The number in `2>` belongs to the operator.
                word.take_if(|word| character == '>' && word.parse::<u8>().is_ok());
                command.operator = Some(character);
                break;
            }
            (None, ' ' | '\t' | '\r' | '\n') => {
                command.words.extend(word.take());
                continue;
            }
            (Some(_) | None, _) => Some(character),
        };
        word.get_or_insert_default().extend(kept);
    }
    command.words.extend(word);
    closing.map_or(Ok(command), |end| Err(format!("a closing {end} is missing")))
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn words_are_those_of_docker_compose() {
        for (text, words, operator) in [
            (r#"a "" b\ c 'd\n;'"#, &["a", "", "b c", r"d\n;"][..], None),
            (r#"sh -c "a\.b && \"c\"\n""#, &["sh", "-c", "a.b && \"c\"\n"], None),
            (r#"a $(b "c" | d) `e ; f`"#, &["a", r#"$(b "c" | d)"#, "`e ; f`"], None),
            ("a up && a 'finish", &["a", "up"], Some('&')),
            ("a b>c", &["a", "b"], Some('>')),
            ("a 2>&1", &["a"], Some('>')),
        ] {
            let command = split(text).unwrap();
            assert_eq!(command.words, words, "{text}");
            assert_eq!(command.operator, operator, "{text}");
        }
        for text in ["a 'b", "a \"b", "a $(b", "a \\"] {
            assert!(split(text).is_err(), "{text}");
        }
    }
}
