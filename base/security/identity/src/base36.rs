//! Base 36 numbers of fixed width, lowercase and left-padded with `0`, as used in join tokens.

const BASE: u32 = 36;
const DIGITS: &[u8; BASE as usize] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Encodes `bytes`, a big-endian number, as exactly `width` characters.
///
/// # Panics
/// If the number needs more than `width` digits.
pub(crate) fn encode(bytes: &[u8], width: usize) -> String {
    // `bytes` can be the secret of a token. This copy needs no wiping: it is divided down to zero.
    let mut number = bytes.to_vec();
    let mut text = vec![b'0'; width];
    // Each long division by 36 leaves the next digit, from the right, as its remainder.
    for digit in text.iter_mut().rev() {
        let mut remainder = 0_u32;
        for byte in &mut number {
            let value = (remainder << 8) | u32::from(*byte);
            *byte = u8::try_from(value / BASE).expect("the previous remainder is less than BASE");
            remainder = value % BASE;
        }
        *digit = DIGITS[remainder as usize];
    }
    assert!(
        number.iter().all(|byte| *byte == 0),
        "the width is sufficient for all numbers of this length"
    );
    String::from_utf8(text).expect("digits are ASCII")
}

/// Decodes a big-endian number. `None` for an invalid digit, or if it needs more than `N` bytes.
pub(crate) fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut number = [0_u8; N];
    for character in text.bytes() {
        let digit_value = DIGITS.iter().position(|digit| *digit == character)?;
        // Computes `number * BASE + digit_value`, starting with the lowest byte.
        let mut carry = u32::try_from(digit_value).ok()?;
        for byte in number.iter_mut().rev() {
            let value = u32::from(*byte) * BASE + carry;
            *byte = (value & 0xff) as u8;
            carry = value >> 8;
        }
        if carry != 0 {
            return None;
        }
    }
    Some(number)
}

pub(crate) fn is_digit(character: char) -> bool {
    matches!(character, '0'..='9' | 'a'..='z')
}
