//! The key sequence that detaches from the terminal of a program.

use std::str::FromStr;

/// A key sequence, such as `ctrl-p,ctrl-q`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetachKeys {
    /// The byte that a terminal sends for each key. Never empty.
    keys: Vec<u8>,
    /// Number of keys of the sequence that the latest input has matched. They are held back.
    matched: usize,
}

impl FromStr for DetachKeys {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self { keys: text.split(',').map(parse_key).collect::<Result<_, _>>()?, matched: 0 })
    }
}

/// The byte that a terminal sends for a key, such as `a` or `ctrl-p`.
fn parse_key(key: &str) -> Result<u8, String> {
    match (key.as_bytes(), key.strip_prefix("ctrl-").map(str::as_bytes)) {
        ([byte], _) => Ok(*byte),
        // Ctrl clears the upper three bits.
        (_, Some([byte @ (b'a'..=b'z' | b'@' | b'['..=b'_')])) => Ok(byte & 0x1f),
        _ => Err(format!(
            "{key:?} must be a character, or ctrl- and one of a-z, @, [, \\, ], ^ and _"
        )),
    }
}

impl DetachKeys {
    /// Returns the input before the key sequence, and whether it contains the sequence. The start
    /// of a possible sequence is held back until the next key. No call may follow a match.
    pub fn filter(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(input.len());
        for key in input {
            if *key != self.keys[self.matched] {
                passed.extend_from_slice(&self.keys[..self.matched]);
                self.matched = 0;
                // The key can still start a new sequence.
                if *key != self.keys[0] {
                    passed.push(*key);
                    continue;
                }
            }
            self.matched += 1;
            if self.matched == self.keys.len() {
                return (passed, true);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_parsed() {
        for (text, keys) in [
            ("ctrl-p,ctrl-q", Some(&[16, 17][..])),
            ("ctrl-@,ctrl-[,ctrl-_", Some(&[0, 27, 31])),
            ("a,X,~", Some(b"aX~")),
            ("", None),
            ("a,", None),
            ("ctrl-P", None),
            ("ctrl-", None),
            ("alt-a", None),
            ("ä", None),
        ] {
            let parsed = text.parse::<DetachKeys>().ok();
            assert_eq!(parsed.map(|sequence| sequence.keys).as_deref(), keys, "{text}");
        }
    }

    #[test]
    fn only_complete_sequences_detach() {
        // `\x10` is Ctrl-P, and `\x11` is Ctrl-Q. Each text of the input is a separate read.
        for (input, passed, is_detached) in [
            (&["ls"][..], "ls", false),
            (&["l", "\x10", "\x11x"], "l", true),
            (&["a\x10b"], "a\x10b", false),
            (&["\x10", "\x10", "\x11"], "\x10", true),
            (&["\x11\x10"], "\x11", false),
        ] {
            let mut keys: DetachKeys = "ctrl-p,ctrl-q".parse().unwrap();
            let results: Vec<_> = input.iter().map(|part| keys.filter(part.as_bytes())).collect();
            let output: Vec<u8> = results.iter().flat_map(|(bytes, _)| bytes.clone()).collect();
            assert_eq!(output, passed.as_bytes(), "{input:?}");
            let (_, has_detached) = results.last().unwrap();
            assert_eq!(*has_detached, is_detached, "{input:?}");
        }
    }
}
