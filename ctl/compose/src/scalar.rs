//! Unquoted booleans and numbers where a text is expected. Docker Compose decodes them, and prints
//! them again, so a program gets `true` for `DEBUG: True`, and `1` for `RATE: 1.0`.

use std::ops::Range;

/// Docker Compose prints other fractions with an exponent, which no author intends. They stay as
/// they are written.
const WITHOUT_EXPONENT: Range<f64> = 1e-4..1e6;

/// Whether the value at these keys reaches a program as a text.
pub(crate) fn is_passed_on(path: &[String]) -> bool {
    let keys: Vec<&str> = path.iter().map(String::as_str).collect();
    matches!(
        keys[..],
        ["services", _, "environment" | "labels", _] | ["services", _, "build", "args", _]
    )
}

pub(crate) fn is_boolean(text: &str) -> bool {
    matches!(text, "true" | "True" | "TRUE" | "false" | "False" | "FALSE")
}

/// The shortest decimal form; `None` if the text is not a number.
pub(crate) fn number(text: &str) -> Option<String> {
    if text.starts_with('_') {
        return None;
    }
    let compact = text.replace('_', "").to_ascii_lowercase();
    if let Some(whole) = integer(&compact) {
        return Some(whole.to_string());
    }
    let fraction: f64 = compact.parse().ok()?;
    (fraction == 0.0 || WITHOUT_EXPONENT.contains(&fraction.abs())).then(|| fraction.to_string())
}

/// As in YAML 1.1, a leading zero makes a number octal.
fn integer(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (digits, radix) = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)]
        .into_iter()
        .find_map(|(prefix, radix)| Some((unsigned.strip_prefix(prefix)?, radix)))?;
    if digits.starts_with(['+', '-']) {
        return None;
    }
    let value = i64::from_str_radix(digits, radix).ok()?;
    Some(if text.starts_with('-') { -value } else { value })
}
