//! Text files that users write.

/// The byte order mark, which editors on Windows write at the beginning of a text.
pub const MARK: &str = "\u{feff}";

/// A text without its byte order mark.
#[must_use]
pub fn without_mark(text: &str) -> &str {
    text.strip_prefix(MARK).unwrap_or(text)
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let from_utf16 = |unit_from_bytes: fn([u8; 2]) -> u16| {
        let (units, _) = bytes[2..].as_chunks::<2>();
        let units: Vec<u16> = units.iter().copied().map(unit_from_bytes).collect();
        String::from_utf16(&units).map_err(|_| "it is not valid UTF-16".to_owned())
    };
    match bytes[..] {
        [0xff, 0xfe, ..] => return from_utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => return from_utf16(u16::from_be_bytes),
        _ => {}
    }
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let valid_start = &bytes[..error.valid_up_to()];
        let line = valid_start.iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line} is not valid UTF-8: save the file as UTF-8")
    })?;
    Ok(without_mark(text).to_owned())
}
