//! Makes untrusted text from registries, archives and users safe for messages.

const EXPLANATION_BYTES_MAX: usize = 1024;

/// Escapes an untrusted name or path for messages. After 120 characters, `…` replaces the rest.
#[must_use]
pub fn printable(bytes: &[u8]) -> String {
    const CHARS_MAX: usize = 120;
    // A character has at most 4 bytes in UTF-8, so further bytes are never shown.
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * CHARS_MAX)]);
    let mut shown: String = text.escape_debug().take(CHARS_MAX).collect();
    // A text that just fits has the maximum length too, but is not shorter than its input.
    let is_cut = shown.chars().count() == CHARS_MAX && shown.len() < bytes.len();
    if is_cut {
        shown.push('…');
    }
    shown
}

/// Prepares the error text of a server's response for messages: one line of at most 1 KiB, with
/// control characters escaped. Quotes and backslashes stay as they are.
#[must_use]
pub fn explanation(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(EXPLANATION_BYTES_MAX)]);
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut shown = String::new();
    for character in words.join(" ").chars() {
        let previous_len = shown.len();
        match character {
            '"' | '\'' | '\\' => shown.push(character),
            other => shown.extend(other.escape_debug()),
        }
        // Escapes make the text longer, so the limit is checked again.
        if shown.len() > EXPLANATION_BYTES_MAX {
            shown.truncate(previous_len);
            break;
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explanations_cannot_control_the_terminal() {
        assert_eq!(
            explanation("a \"b\"\r\n\tc\u{1b}[2J\u{202e}\u{7}d é\0".as_bytes()),
            r#"a "b" c\u{1b}[2J\u{202e}\u{7}d é\0"#
        );
    }

    #[test]
    fn explanations_have_a_limit() {
        assert_eq!(explanation(&[b'a'; 5000]).len(), EXPLANATION_BYTES_MAX);
        assert!(explanation(&[0x1b; 5000]).len() <= EXPLANATION_BYTES_MAX);
    }
}
