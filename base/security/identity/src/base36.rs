//! Base 36 numbers of fixed width, lowercase and left-padded with `0`, as used in join tokens.

const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Encodes `bytes`, a big-endian number, as exactly `width` characters.
///
/// `width` must be sufficient for every number of this length.
pub(crate) fn encode(bytes: &[u8], width: usize) -> String {
    let mut number = bytes.to_vec();
    let mut text = vec![b'0'; width];
    // Each long division by 36 leaves the next digit, from the right, as its remainder.
    for digit in text.iter_mut().rev() {
        let mut remainder = 0_u32;
        for byte in &mut number {
            let value = (remainder << 8) | u32::from(*byte);
            *byte = (value / 36).to_le_bytes()[0];
            remainder = value % 36;
        }
        *digit = DIGITS[remainder as usize];
    }
    // The copy of a secret in `number` needs no wiping, because it is divided down to zero.
    assert!(
        number.iter().all(|b| *b == 0),
        "the width is sufficient for all numbers of this length"
    );
    String::from_utf8(text).expect("digits are ASCII")
}

/// Decodes a big-endian number. `None` for an invalid digit, or if it needs more than `N` bytes.
pub(crate) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut number = [0_u8; N];
    for c in text.bytes() {
        let mut carry = u32::try_from(DIGITS.iter().position(|d| *d == c)?).ok()?;
        for byte in number.iter_mut().rev() {
            let value = u32::from(*byte) * 36 + carry;
            *byte = value.to_le_bytes()[0];
            carry = value >> 8;
        }
        if carry != 0 {
            return None;
        }
    }
    Some(number)
}

pub(crate) fn is_digit(c: char) -> bool {
    matches!(c, '0'..='9' | 'a'..='z')
}
