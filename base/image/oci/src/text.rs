//! Makes untrusted text from registries, archives and users safe for messages.

/// Escapes untrusted text for messages, and shortens it to 120 characters.
#[must_use]
pub fn printable(bytes: &[u8]) -> String {
    const CHARS_MAX: usize = 120;
    // A character has at most 4 bytes in UTF-8, so further bytes are never shown.
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * CHARS_MAX)]);
    let mut shown: String = text.escape_debug().take(CHARS_MAX).collect();
    if shown.len() < bytes.len() && shown.chars().count() == CHARS_MAX {
        shown.push('…');
    }
    shown
}

/// Prepares the error text of a server's response for messages: one line of at most 1 KiB, with
/// control characters escaped. Quotes and backslashes stay as they are.
#[must_use]
pub fn explanation(bytes: &[u8]) -> String {
    const BYTES_MAX: usize = 1024;
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(BYTES_MAX)]);
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut shown = String::new();
    for character in words.join(" ").chars() {
        let previous_len = shown.len();
        match character {
            '"' | '\'' | '\\' => shown.push(character),
            other => shown.extend(other.escape_debug()),
        }
        if shown.len() > BYTES_MAX {
            shown.truncate(previous_len);
            break;
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::explanation;

    #[test]
    fn explanations_cannot_control_the_terminal() {
        assert_eq!(
            explanation("a \"b\"\r\n\tc\u{1b}[2J\u{202e}\u{7}d é\0".as_bytes()),
            r#"a "b" c\u{1b}[2J\u{202e}\u{7}d é\0"#
        );
    }

    #[test]
    fn explanations_have_a_limit() {
        assert_eq!(explanation(&[b'a'; 5000]).len(), 1024);
        assert!(explanation(&[0x1b; 5000]).len() <= 1024);
    }
}
