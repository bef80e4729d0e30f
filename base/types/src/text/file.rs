//! Text files that users write.
//!
//! [`decode`] never fails: it turns invalid bytes into replacement characters. A parser ignores
//! those in a comment, and refuses the others with [`check_value`].

use std::borrow::Cow;
use std::io::{self, Read};

use zeroize::Zeroizing;

/// The text of a file, without its byte order mark. That mark can select UTF-16, which PowerShell
/// writes.
#[must_use]
pub fn decode(bytes: &[u8]) -> Cow<'_, str> {
    let (text, _encoding, _has_errors) = encoding_rs::UTF_8.decode(bytes);
    text
}

/// Refuses a part of a file in which [`decode`] has replaced bytes.
pub fn check_value(value: &str) -> Result<(), &'static str> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err(
            "it is not valid UTF-8, or has the character U+FFFD: save the file as UTF-8, without that character",
        );
    }
    Ok(())
}

/// Reads a file for a parser that is not ours, such as that of JSON or PEM. Each line counts as a
/// value, unless it starts with `#`.
pub fn read(mut file: impl Read) -> io::Result<String> {
    let mut bytes = Zeroizing::new(vec![]);
    file.read_to_end(&mut bytes)?;
    let text = decode(&bytes);
    let lines = text.lines().zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.trim_start().starts_with('#')) {
        check_value(line).map_err(|problem| {
            io::Error::new(io::ErrorKind::InvalidData, format!("line {number}: {problem}"))
        })?;
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_marks_select_the_encoding() {
        for file in [
            &b"\xc3\xa4\n"[..],
            b"\xef\xbb\xbf\xc3\xa4\n",
            b"\xff\xfe\xe4\0\n\0",
            b"\xfe\xff\0\xe4\0\n",
        ] {
            assert_eq!(read(file).unwrap(), "ä\n", "{file:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_only_accepted_in_comments() {
        assert!(read(&b"a\n # caf\xe9\n"[..]).is_ok());
        let error = read(&b"a\ncaf\xe9\n"[..]).unwrap_err().to_string();
        assert!(error.starts_with("line 2: it is not valid UTF-8"), "{error}");
    }
}
