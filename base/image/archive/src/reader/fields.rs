//! Numbers, times and records in tar headers.

use super::ModifiedAt;

/// Whether the checksum equals the sum of the header's bytes, with its own field counted as spaces.
/// Old programs added the bytes as signed numbers, so both sums are valid.
pub(super) fn checksum_is_right(header: &tar::Header) -> bool {
    const CHECKSUM_AT: std::ops::Range<usize> = 148..156;
    let Some(stored) = signed_number(&header.as_old().cksum) else { return false };
    let mut unsigned = 0_i64;
    let mut signed = 0_i64;
    for (offset, &byte) in header.as_bytes().iter().enumerate() {
        let byte = if CHECKSUM_AT.contains(&offset) { b' ' } else { byte };
        unsigned += i64::from(byte);
        signed += i64::from(byte.cast_signed());
    }
    stored == unsigned || stored == signed
}

/// Parses a number: octal text, blank for zero, or big-endian two's complement with the top bit set
/// (GNU's base-256).
pub(super) fn signed_number(field: &[u8]) -> Option<i64> {
    let first = *field.first()?;
    if first & 0x80 != 0 {
        // The top bit is the marker and the next one the sign.
        let sign_bits = if first & 0x40 != 0 { -1_i128 } else { 0 };
        let mut value = sign_bits << 6 | i128::from(first & 0x3f);
        for &byte in &field[1..] {
            value = value.checked_mul(256)? | i128::from(byte);
        }
        return i64::try_from(value).ok();
    }
    let text = until_nul(field).trim_ascii();
    text.iter().try_fold(0_i64, |value, &digit| {
        let digit = digit.checked_sub(b'0').filter(|&digit| digit < 8)?;
        value.checked_mul(8)?.checked_add(i64::from(digit))
    })
}

/// Parses a number in an extended header.
pub(super) fn decimal(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

pub(super) fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|&byte| byte == 0).next().unwrap_or_default()
}

/// Returns key and value of the first record `<length> <key>=<value>\n`, and the remaining records.
pub(super) fn next_record(records: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    const LENGTH_DIGITS_MAX: usize = 19;
    let space = records.iter().take(LENGTH_DIGITS_MAX + 1).position(|&byte| byte == b' ')?;
    let length: usize = std::str::from_utf8(&records[..space]).ok()?.parse().ok()?;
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
    // Nanoseconds count forward, so -1.25 is -2 seconds and 0.75.
    if whole.starts_with('-') && nanos > 0 {
        let secs = secs.checked_sub(1)?;
        let nanos = 1_000_000_000 - nanos;
        return Some(ModifiedAt { secs, nanos });
    }
    Some(ModifiedAt { secs, nanos })
}
