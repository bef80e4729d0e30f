//! Flags of instructions, such as `--from=build`.

use types::similar::proposal;

/// The kind of value that a flag accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Takes {
    /// Nothing, `true` or `false`.
    Switch,
    /// Exactly one value.
    Value,
    /// The flag can be repeated, each time with a value.
    Values,
}

/// The flags of an instruction: each name without `--`, and its value if it has a `=`.
#[derive(Debug, Default)]
pub(crate) struct Flags(Vec<(String, Option<String>)>);

impl Flags {
    /// Splits the arguments into the flags at their start and the rest.
    pub(crate) fn split(arguments: &str) -> (Self, &str) {
        let mut flags = Vec::new();
        let mut rest = arguments.trim_start();
        while rest.starts_with("--") {
            let (word, remainder) = first_word(rest);
            rest = remainder.trim_start();
            if word == "--" {
                break;
            }
            let flag = match word[2..].split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (word[2..].to_owned(), None),
            };
            flags.push(flag);
        }
        (Self(flags), rest)
    }

    /// Rejects flags that are not in `known`, are repeated, or have the wrong kind of value.
    pub(crate) fn check(&self, known: &[(&str, Takes)]) -> Result<(), String> {
        for (at, (name, value)) in self.0.iter().enumerate() {
            let found = known.iter().find(|(known, _)| known == name);
            let Some((_, takes)) = found else {
                let names = known.iter().map(|(known, _)| *known);
                return Err(format!("unknown flag: --{name}{}", proposal(name, names)));
            };
            let is_repeated = self.0[..at].iter().any(|(other, _)| other == name);
            if is_repeated && *takes != Takes::Values {
                return Err(format!("Duplicate flag specified: {name}"));
            }
            match (takes, value.as_deref()) {
                (Takes::Switch, None | Some("" | "true" | "false")) => {}
                (Takes::Switch, Some(value)) => {
                    let problem = "Expecting boolean value for flag";
                    return Err(format!("{problem} {name}, not: {value}"));
                }
                (Takes::Value | Takes::Values, None) => {
                    return Err(format!("Missing a value on flag: {name}"));
                }
                (Takes::Value | Takes::Values, Some(_)) => {}
            }
        }
        Ok(())
    }

    /// The value of a flag; empty if it is missing.
    pub(crate) fn value(&self, name: &str) -> String {
        self.values(name).pop().unwrap_or_default()
    }

    pub(crate) fn values(&self, name: &str) -> Vec<String> {
        let values = self.0.iter().filter(|(flag, _)| flag == name);
        values.filter_map(|(_, value)| value.clone()).collect()
    }

    /// Whether a switch is on: it is present, and its value is not `false`.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        let value = self.0.iter().find(|(flag, _)| flag == name);
        value.is_some_and(|(_, value)| value.as_deref() != Some("false"))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(flag, _)| flag == name)
    }
}

/// Splits the first word off, and removes its quotes and escape characters.
fn first_word(text: &str) -> (String, &str) {
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((at, char)) = chars.next() {
        match char {
            '\\' => word.extend(chars.next().map(|(_, next)| next)),
            _ if quote == Some(char) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(char),
            _ if quote.is_none() && char.is_whitespace() => return (word, &text[at..]),
            _ => word.push(char),
        }
    }
    (word, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_precede_the_arguments() {
        let (flags, rest) = Flags::split("--from=a --link --chown='a b' x --later y");
        assert_eq!((flags.value("from"), rest), ("a".into(), "x --later y"));
        assert_eq!(flags.value("chown"), "a b");
        assert!(flags.is_set("link") && !flags.is_set("parents"));
        let (_, rest) = Flags::split("-- --x");
        assert_eq!(rest, "--x", "`--` ends the flags");
        assert!(!Flags::split("--link=false a").0.is_set("link"));
    }

    #[test]
    fn invalid_flags_are_named() {
        let known = [("from", Takes::Value), ("link", Takes::Switch)];
        for (text, problem) in [
            ("--frm=x", "unknown flag: --frm (did you mean from?)"),
            ("--link=no", "Expecting boolean value for flag link, not: no"),
            ("--from", "Missing a value on flag: from"),
            ("--from=a --from=b", "Duplicate flag specified: from"),
        ] {
            let (flags, _) = Flags::split(text);
            assert_eq!(flags.check(&known), Err(problem.to_owned()));
        }
    }
}
