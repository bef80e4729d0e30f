//! Removes secrets from the output of `RUN` steps. No I/O.

use std::collections::BTreeMap;
use std::ops::Bound;

/// Minimum length of a masked line. Shorter ones occur too often in ordinary output.
const LINE_BYTES_MIN: usize = 4;
const REPLACEMENT: &[u8] = b"****";

/// Replaces each line of the secrets in a stream, without its surrounding white space.
#[derive(Clone, Default)]
pub(super) struct Mask<'a> {
    /// The lines by their first bytes. The longest comes first, because it can start with another.
    lines_by_prefix: BTreeMap<Vec<u8>, Vec<&'a [u8]>>,
    /// Output that can be the start of a secret.
    held: Vec<u8>,
}

impl<'a> Mask<'a> {
    pub(super) fn new(secrets: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut lines: Vec<&[u8]> = secrets
            .into_iter()
            .flat_map(|secret| secret.split(|byte| *byte == b'\n'))
            .map(<[u8]>::trim_ascii)
            .collect();
        lines.sort_unstable_by_key(|line| std::cmp::Reverse(line.len()));
        let mut mask = Self::default();
        for line in lines.into_iter().filter(|line| line.len() >= LINE_BYTES_MIN) {
            mask.lines_by_prefix.entry(line[..LINE_BYTES_MIN].to_vec()).or_default().push(line);
        }
        mask
    }

    /// Masks the next bytes. Holds back a possible start of a secret.
    pub(super) fn apply(&mut self, bytes: Vec<u8>) -> Vec<u8> {
        self.replace(bytes, false)
    }

    /// Returns the masked rest at the end of the stream.
    pub(super) fn finish(&mut self) -> Vec<u8> {
        self.replace(Vec::new(), true)
    }

    fn replace(&mut self, bytes: Vec<u8>, is_last: bool) -> Vec<u8> {
        if self.lines_by_prefix.is_empty() {
            return bytes;
        }
        let pending = [std::mem::take(&mut self.held), bytes].concat();
        let mut shown = Vec::new();
        let mut rest = &pending[..];
        while let Some((&byte, tail)) = rest.split_first() {
            // At the end of the output, `start` is shorter than a key, so several keys can match.
            let start = &rest[..rest.len().min(LINE_BYTES_MIN)];
            let mut candidates = self
                .lines_by_prefix
                .range::<[u8], _>((Bound::Included(start), Bound::Unbounded))
                .take_while(|(key, _)| key.starts_with(start))
                .flat_map(|(_, lines)| lines);
            let may_continue = |line: &[u8]| !is_last && line.starts_with(rest);
            match candidates.find(|line| rest.starts_with(line) || may_continue(line)) {
                // The output ends inside a possible secret, so the next bytes must decide.
                Some(line) if line.len() > rest.len() => break,
                Some(line) => {
                    shown.extend_from_slice(REPLACEMENT);
                    rest = &rest[line.len()..];
                }
                None => {
                    shown.push(byte);
                    rest = tail;
                }
            }
        }
        self.held = rest.to_vec();
        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_however_the_output_is_split() {
        let output = b"a password1 pass second line ab passw";
        for size in 1..output.len() {
            let mut mask = Mask::new([&b"password1\n"[..], b"ab\r\nsecond line", b"password"]);
            let parts = output.chunks(size).map(|part| mask.apply(part.to_vec()));
            let mut shown: Vec<u8> = parts.flatten().collect();
            shown.extend(mask.finish());
            // `ab` is too short to be masked, and `pass` and `passw` only start a secret.
            assert_eq!(shown, b"a **** pass **** ab passw", "{size}");
        }
    }
}
