//! Text files that users write.

/// The byte order mark, which editors on Windows write at the beginning of a text.
pub const MARK: &str = "\u{feff}";

/// A text without its byte order mark.
#[must_use]
pub fn without_mark(text: &str) -> &str {
    text.strip_prefix(MARK).unwrap_or(text)
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it. The
/// mark is removed. An error is a phrase for the user.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        _ => decode_utf8(bytes),
    }
}

fn decode_utf16(bytes: &[u8], to_unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, _ignored_odd_byte) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().copied().map(to_unit).collect();
    String::from_utf16(&units).map_err(|_| "it is not valid UTF-16".to_owned())
}

fn decode_utf8(bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let valid_start = &bytes[..error.valid_up_to()];
        let line = valid_start.iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line} is not valid UTF-8: save the file as UTF-8")
    })?;
    Ok(without_mark(text).to_owned())
}
