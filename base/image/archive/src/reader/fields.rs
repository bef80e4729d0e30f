//! Numbers, times and records in tar headers.

use super::ModifiedAt;

/// Whether the checksum equals the sum of the header's bytes, with its own field counted as spaces.
/// Old programs added the bytes as signed numbers, so both sums are valid.
pub(super) fn has_valid_checksum(header: &tar::Header) -> bool {
    const CHECKSUM_RANGE: std::ops::Range<usize> = 148..156;
    let Some(stored) = parse_numeric_field(&header.as_old().cksum) else { return false };
    let mut unsigned_sum = 0_i64;
    let mut signed_sum = 0_i64;
    for (offset, &byte) in header.as_bytes().iter().enumerate() {
        let byte = if CHECKSUM_RANGE.contains(&offset) { b' ' } else { byte };
        unsigned_sum += i64::from(byte);
        signed_sum += i64::from(byte.cast_signed());
    }
    stored == unsigned_sum || stored == signed_sum
}

/// Parses a number: octal text, blank for zero, or big-endian two's complement with the top bit set
/// (GNU's base-256).
pub(super) fn parse_numeric_field(field: &[u8]) -> Option<i64> {
    const BASE_256_BIT: u8 = 0x80;
    const SIGN_BIT: u8 = 0x40;
    let first = *field.first()?;
    if first & BASE_256_BIT != 0 {
        // In two's complement, the sign bit has a negative weight.
        let mut value = i128::from(first & (SIGN_BIT - 1)) - i128::from(first & SIGN_BIT);
        for &byte in &field[1..] {
            value = value.checked_mul(256)? | i128::from(byte);
        }
        return i64::try_from(value).ok();
    }
    let text = until_nul(field).trim_ascii();
    text.iter().try_fold(0_i64, |value, &byte| {
        let digit = char::from(byte).to_digit(8)?;
        value.checked_mul(8)?.checked_add(i64::from(digit))
    })
}

/// Parses a number in a pax record.
pub(super) fn decimal(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

pub(super) fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Returns key and value of the first pax record `<length> <key>=<value>\n`, and the remaining
/// records. The length counts the whole record, including its own digits.
pub(super) fn next_record(records: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    const LENGTH_DIGITS_MAX: usize = i64::MAX.ilog10() as usize + 1;
    let space = records.iter().take(LENGTH_DIGITS_MAX + 1).position(|&byte| byte == b' ')?;
    let length = usize::try_from(decimal(&records[..space])?).ok()?;
    let record = records.get(space + 1..length)?.strip_suffix(b"\n")?;
    let equals = record.iter().position(|&byte| byte == b'=')?;
    Some((&record[..equals], &record[equals + 1..], &records[length..]))
}

/// Parses `-12.345` as seconds and nanoseconds, and ignores digits after the ninth.
pub(super) fn decimal_time(text: &str) -> Option<ModifiedAt> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let secs: i64 = whole.parse().ok()?;
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    // The format cuts the fraction to nine digits, or pads it with zeros.
    let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    // Nanoseconds count forward, so -1.25 is -2 seconds and 0.75. For -0.5, `secs` has no sign.
    if whole.starts_with('-') && nanos > 0 {
        let secs = secs.checked_sub(1)?;
        let nanos = 1_000_000_000 - nanos;
        return Some(ModifiedAt { secs, nanos });
    }
    Some(ModifiedAt { secs, nanos })
}
