//! The credentials of a DNS provider: a secret with the variables of lego, as `NAME=value` lines.
//!
//! ```text
//! export TRANSIP_ACCOUNT_NAME="shop"  # a comment
//! TRANSIP_PRIVATE_KEY_PATH='-----BEGIN PRIVATE KEY-----
//! ...
//! -----END PRIVATE KEY-----'
//! ```
//!
//! No error repeats any text of the secret, because a line without a name can be a bare token.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use seal::{Plain, StoreKey};
use store::State;
use types::secret::ContentKey;
use types::stack::STACK_LABEL;
use types::{SecretBytes, text_file};

use crate::Error;

/// Linux limits a variable to twice as much.
const BYTES_MAX: usize = 64 << 10;
/// The endings of the variables with which providers of lego name a file.
const FILE_ENDINGS: [&str; 3] = ["_FILE", "_PATH", "_LOCATION"];
/// A message can repeat a part of a value, such as one token of a list. This much of it is hidden.
const PART_BYTES: usize = 8;
/// Shorter values are settings such as timeouts. Hiding them would damage other words.
const HIDDEN_BYTES_MIN: usize = 4;

/// Values by the names of their variables.
pub struct Credentials(BTreeMap<String, SecretBytes>);

impl Credentials {
    /// Reads the newest version of a secret.
    pub fn read(state: &State, name: &str, store_key: &StoreKey) -> Result<Self, Error> {
        let unfit = |problem: &str| Error::Invalid(format!("secret {name}{problem}"));
        let secret = state.secret_by_name(name).ok_or_else(|| unfit(" not found"))?;
        // Otherwise, a deployer could read the credentials, or choose the variables of a container
        // on the network of a manager.
        if secret.spec.labels.contains_key(STACK_LABEL) {
            return Err(unfit(" belongs to a stack: use `swarmctl secret create`"));
        }
        let newest = secret.versions.last().ok_or_else(|| unfit(" has a driver"))?;
        let key = ContentKey { id: secret.id.into(), version: newest.number, task: None };
        let content = store_key.open(&key.context(), newest.data.bytes())?;
        Self::parse(&content).map_err(|error| unfit(&format!(": {error}")))
    }

    /// `$` and `\` are plain characters. The last value of a name counts.
    pub fn parse(content: &[u8]) -> Result<Self, Error> {
        if content.len() > BYTES_MAX {
            return Err(Error::Invalid(format!("it can have at most {BYTES_MAX} bytes")));
        }
        let decoded = Plain::new(text_file::decode(content).into_owned().into());
        let text = str::from_utf8(&decoded).map_err(Error::invalid)?;
        if text.contains('\0') {
            return Err(Error::invalid("it is not text: save the file as UTF-8"));
        }
        let mut values = BTreeMap::new();
        let mut lines = text.lines().zip(1..);
        while let Some((line, number)) = lines.next() {
            let statement = line.trim_start();
            if statement.is_empty() || statement.starts_with('#') {
                continue;
            }
            let invalid = |problem: &str| Error::Invalid(format!("line {number} {problem}"));
            let (name, raw) = assignment(statement).ok_or_else(|| invalid("is not NAME=value"))?;
            let value = read_value(raw, &mut lines.by_ref().map(|(next, _)| next))
                .ok_or_else(|| invalid("has a quote that is not closed"))?;
            text_file::check_value(&String::from_utf8_lossy(value.bytes()))
                .map_err(|problem| Error::Invalid(format!("line {number}: {problem}")))?;
            values.insert(name.to_owned(), value);
        }
        if values.values().all(SecretBytes::is_empty) {
            return Err(Error::invalid("it has no line such as NAME=value"));
        }
        Ok(Self(values))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &SecretBytes)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Replaces each value in a message by `***`, also a part of one, or its form in a URL.
    pub(crate) fn hide_in(&self, message: &str) -> String {
        let in_urls: Vec<Plain> = self.0.values().map(|value| in_url(value.bytes())).collect();
        let forms =
            self.0.values().map(SecretBytes::bytes).chain(in_urls.iter().map(|form| &form[..]));
        let parts: BTreeSet<&[u8]> = forms
            .filter(|form| form.len() >= HIDDEN_BYTES_MIN)
            .flat_map(|form| form.windows(PART_BYTES.min(form.len())))
            .collect();
        let mut is_hidden = vec![false; message.len()];
        for length in HIDDEN_BYTES_MIN..=PART_BYTES {
            for (start, window) in message.as_bytes().windows(length).enumerate() {
                if parts.contains(window) {
                    is_hidden[start..start + length].fill(true);
                }
            }
        }
        let mut shown = String::new();
        for (position, letter) in message.char_indices() {
            if !is_hidden[position] {
                shown.push(letter);
            } else if !shown.ends_with("***") {
                shown.push_str("***");
            }
        }
        shown
    }
}

/// Whether lego expects the path of a file in this variable, and the value is its content instead.
pub(crate) fn is_file_content(name: &str, value: &SecretBytes) -> bool {
    FILE_ENDINGS.iter().any(|ending| name.ends_with(ending))
        && value.bytes().first().is_some_and(|first| *first != b'/')
}

/// The name of a line, and the text after its `=`.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (before, raw) = line.split_once('=')?;
    let name = match before.trim_end().split_once(char::is_whitespace) {
        Some(("export", exported)) => exported.trim_start(),
        Some(_) | None => before.trim_end(),
    };
    let is_name =
        !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_name.then_some((name, raw.trim_start()))
}

/// Removes a comment and the enclosing quotes. A quoted value continues in `next_lines` until one
/// ends with its quote; `None` if none does.
fn read_value<'a>(
    raw: &'a str,
    next_lines: &mut dyn Iterator<Item = &'a str>,
) -> Option<SecretBytes> {
    let Some(quote) = raw.chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        let value = raw.split_once(" #").map_or(raw, |(value, _comment)| value);
        return Some(SecretBytes::new(value.trim_end().into()));
    };
    let is_end = |after: &str| {
        let rest = after.trim_start();
        rest.is_empty() || (rest.starts_with('#') && rest.len() < after.len())
    };
    let mut lines = vec![];
    for line in std::iter::once(&raw[1..]).chain(next_lines) {
        if let Some((end, _)) = line.match_indices(quote).find(|(at, _)| is_end(&line[at + 1..])) {
            lines.push(&line[..end]);
            return Some(SecretBytes::new(lines.join("\n").into()));
        }
        lines.push(line);
    }
    None
}

/// A value as Go's `url.QueryEscape` writes it. Go's errors about a request contain its URL.
fn in_url(value: &[u8]) -> Plain {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');
    let escaped = percent_encode(value, ESCAPED).flat_map(str::bytes);
    Plain::new(escaped.map(|byte| if byte == b' ' { b'+' } else { byte }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_people_save_them() {
        for (text, expected) in [
            ("P=a", "a"),
            ("\u{feff}# token\r\n\r\nexport P=a\r\n", "a"),
            ("  export\tP = a b  # comment\n", "a b"),
            ("P=old\nP=a=b$c\\n#d", "a=b$c\\n#d"),
            ("P=\"a #b\" # \"c\"", "a #b"),
            ("P='it's'", "it's"),
            ("P='{\r\n  \"a\": \"b\"\r\n}'\r\nQ=1", "{\n  \"a\": \"b\"\n}"),
            ("P=\"\n# a\n\"", "\n# a\n"),
        ] {
            let Credentials(values) = Credentials::parse(text.as_bytes()).unwrap();
            assert_eq!(values["P"].bytes(), expected.as_bytes(), "{text}");
        }
        let from_powershell = b"\xff\xfeP\0=\0a\0\r\0\n\0";
        assert_eq!(Credentials::parse(from_powershell).unwrap().0["P"].bytes(), b"a");
    }

    #[test]
    fn errors_name_the_line_but_not_its_text() {
        for (text, problem) in [
            ("hidden", "line 1 is not NAME=value"),
            ("hidden=", "no line such as NAME=value"),
            ("A='1\n2'\nmy hidden=1", "line 3 is not NAME=value"),
            ("=hidden", "line 1 is not NAME=value"),
            ("A=1\nB=\"hidden\nC=2", "line 2 has a quote that is not closed"),
            ("# hidden\n", "no line such as NAME=value"),
            ("A=hidden\0", "not text"),
            ("# \u{fffd}\nA=hidden\u{fffd}", "line 2: it is not valid UTF-8"),
            (&"A=hidden\n".repeat(8000), "at most 65536 bytes"),
        ] {
            let error = Credentials::parse(text.as_bytes()).err().unwrap().to_string();
            assert!(error.contains(problem) && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn messages_keep_no_value() {
        let text = "PIN=4711\nTTL=60\nKEY=a+b/c=ü\nTOKENS=one.test:0123456789,two.test:abcdefghij";
        let credentials = Credentials::parse(text.as_bytes()).unwrap();
        for (message, expected) in [
            ("wrong PIN 4711 after 60 s", "wrong PIN *** after 60 s"),
            ("key \"a+b/c=ü\" für", "key \"***\" für"),
            ("GET /?key=a%2Bb%2Fc%3D%C3%BC&x", "GET /?key=***&x"),
            ("token abcdefghij is invalid", "token *** is invalid"),
        ] {
            assert_eq!(credentials.hide_in(message), expected);
        }
    }
}
