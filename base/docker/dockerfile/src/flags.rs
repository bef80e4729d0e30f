//! Flags of instructions, such as `--from=build`.

use types::similar::proposal;

/// The kind of value that a flag accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FlagKind {
    /// Nothing, `true` or `false`.
    Switch,
    /// Exactly one value.
    Single,
    /// The flag can be repeated, each time with a value.
    Repeated,
}

#[derive(Debug)]
struct Flag {
    /// The name without `--`.
    name: String,
    /// The text after `=`, if there is one.
    value: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Flags(Vec<Flag>);

impl Flags {
    /// Splits the arguments into the flags at their start and the rest.
    pub(crate) fn split(arguments: &str) -> (Self, &str) {
        let mut flags = Vec::new();
        let mut rest = arguments.trim_start();
        while rest.starts_with("--") {
            let (word, remainder) = first_word(rest);
            rest = remainder.trim_start();
            let text = &word["--".len()..];
            if text.is_empty() {
                break;
            }
            let (name, value) = text.split_once('=').unzip();
            flags
                .push(Flag { name: name.unwrap_or(text).to_owned(), value: value.map(Into::into) });
        }
        (Self(flags), rest)
    }

    /// Rejects flags that are not in `known`, are repeated, or have the wrong kind of value.
    pub(crate) fn check(&self, known: &[(&str, FlagKind)]) -> Result<(), String> {
        for (index, Flag { name, value }) in self.0.iter().enumerate() {
            let Some((_, kind)) = known.iter().find(|(known_name, _)| known_name == name) else {
                let names = known.iter().map(|(known_name, _)| *known_name);
                return Err(format!("unknown flag: --{name}{}", proposal(name, names)));
            };
            let is_repeated = self.0[..index].iter().any(|earlier| earlier.name == *name);
            if is_repeated && *kind != FlagKind::Repeated {
                return Err(format!("Duplicate flag specified: {name}"));
            }
            match (kind, value.as_deref()) {
                (FlagKind::Switch, None | Some("" | "true" | "false")) => {}
                (FlagKind::Switch, Some(value)) => {
                    return Err(format!("Expecting boolean value for flag {name}, not: {value}"));
                }
                (FlagKind::Single | FlagKind::Repeated, None) => {
                    return Err(format!("Missing a value on flag: {name}"));
                }
                (FlagKind::Single | FlagKind::Repeated, Some(_)) => {}
            }
        }
        Ok(())
    }

    /// The value of a flag; empty if it is missing.
    pub(crate) fn value(&self, name: &str) -> String {
        self.values(name).pop().unwrap_or_default()
    }

    /// The values of a repeated flag, in their order.
    pub(crate) fn values(&self, name: &str) -> Vec<String> {
        self.named(name).filter_map(|flag| flag.value.clone()).collect()
    }

    /// Whether a switch is on: it is present, and its value is not `false`.
    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.named(name).next().is_some_and(|flag| flag.value.as_deref() != Some("false"))
    }

    /// Whether a flag is present, even as `--name=false`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.named(name).next().is_some()
    }

    fn named(&self, name: &str) -> impl Iterator<Item = &Flag> {
        self.0.iter().filter(move |flag| flag.name == name)
    }
}

/// Splits the first word off, and removes its quotes and escape characters.
fn first_word(text: &str) -> (String, &str) {
    let mut word = String::new();
    let mut quote = None;
    let mut chars = text.char_indices();
    while let Some((offset, character)) = chars.next() {
        match character {
            '\\' => word.extend(chars.next().map(|(_, next)| next)),
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(character),
            _ if quote.is_none() && character.is_whitespace() => return (word, &text[offset..]),
            _ => word.push(character),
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
        let (flags, _) = Flags::split("--link=false a");
        assert!(!flags.is_set("link"));
    }

    #[test]
    fn invalid_flags_are_named() {
        let known = [("from", FlagKind::Single), ("link", FlagKind::Switch)];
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
