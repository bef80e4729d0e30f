//! Escaping of untrusted text for terminals and log files.
//!
//! Nodes, containers, images and other users choose much of what operators read. Unescaped, their
//! text could move the cursor, query the terminal, reverse the reading direction or forge lines.
//! Escape sequences are those of JSON, so JSON keeps its meaning when it is escaped as a whole.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Maximum length of the parameters of a color sequence that is kept. Real ones are shorter.
const COLOR_PARAMETERS_MAX: usize = 32;

/// The escape sequence that resets all colors and text attributes.
const RESET: &str = "\x1b[0m";

/// Escapes a text of several lines: keeps line breaks and tabs.
#[must_use]
pub fn text(raw: &str) -> Cow<'_, str> {
    escape(raw, |rest| match rest.as_bytes() {
        [b'\n' | b'\t', ..] => 1,
        [b'\r', b'\n', ..] => 2,
        _ => 0,
    })
}

/// Escapes a single line: keeps tabs only.
#[must_use]
pub fn line(raw: &str) -> Cow<'_, str> {
    escape(raw, tab_len)
}

/// Escapes a value that shares its line with others, such as a table cell.
#[must_use]
pub fn value(raw: &str) -> Cow<'_, str> {
    escape(raw, |_| 0)
}

/// Escapes a line of program output: keeps tabs and colors, and ends the colors with the line.
#[must_use]
pub fn colored_line(raw: &str) -> Cow<'_, str> {
    // Programs that write to a terminal end their lines with "\r\n".
    let content = raw.strip_suffix('\r').unwrap_or(raw);
    let escaped = escape(content, |rest| color_len(rest).unwrap_or_else(|| tab_len(rest)));
    if escaped.contains('\x1b') { Cow::Owned(escaped.into_owned() + RESET) } else { escaped }
}

fn tab_len(rest: &str) -> usize {
    usize::from(rest.starts_with('\t'))
}

/// Length of the color sequence (SGR, ECMA-48 8.3.117) that starts the text.
fn color_len(text: &str) -> Option<usize> {
    let parameters = text.strip_prefix("\x1b[")?;
    let parameters_len = parameters.find(|next| !matches!(next, '0'..='9' | ';' | ':'))?;
    let is_color =
        parameters_len <= COLOR_PARAMETERS_MAX && parameters[parameters_len..].starts_with('m');
    is_color.then_some("\x1b[m".len() + parameters_len)
}

/// Escapes unprintable characters. For each of them, `kept_len` receives the rest of the text from
/// that character on, and returns how many bytes to copy unescaped; 0 escapes the character.
fn escape(text: &str, kept_len: impl Fn(&str) -> usize) -> Cow<'_, str> {
    if !text.contains(is_unprintable) {
        return Cow::Borrowed(text);
    }
    let mut out = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(is_unprintable) {
        let (printable, tail) = rest.split_at(at);
        out.push_str(printable);
        let kept = kept_len(tail);
        if kept > 0 {
            out.push_str(&tail[..kept]);
            rest = &tail[kept..];
            continue;
        }
        let mut chars = tail.chars();
        match chars.next().expect("the tail starts with the character that was found") {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            other => write!(out, "\\u{:04x}", u32::from(other)).expect("a string grows"),
        }
        rest = chars.as_str();
    }
    out.push_str(rest);
    Cow::Owned(out)
}

/// Control characters (C0, DEL, C1), and characters that break lines or change their direction.
fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}') // Direction marks.
        || matches!(character, '\u{2028}'..='\u{202e}') // Separators, embeddings and overrides.
        || matches!(character, '\u{2066}'..='\u{2069}') // Direction isolates.
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_text_is_unchanged() {
        for plain in ["", "web.1", "Grüße, 世界 🦀", "C:\\new", "שלום"] {
            for escaped in [text(plain), line(plain), value(plain), colored_line(plain)] {
                assert!(matches!(escaped, Cow::Borrowed(same) if same == plain), "{plain}");
            }
        }
    }

    #[test]
    fn unprintable_characters_are_escaped() {
        for (raw, escaped) in [
            ("\x1b[2J", r"\u001b[2J"),
            ("\x1b]0;title\x07", r"\u001b]0;title\u0007"),
            ("a\u{9b}31mb", r"a\u009b31mb"),
            ("a\x08\x7f\0", r"a\u0008\u007f\u0000"),
            ("\u{202e}txt.exe", r"\u202etxt.exe"),
            ("\u{2066}a\u{2069}\u{200f}", r"\u2066a\u2069\u200f"),
            ("10%\r20%", r"10%\r20%"),
        ] {
            for result in [text(raw), line(raw), value(raw), colored_line(raw)] {
                assert_eq!(result, escaped);
            }
        }
    }

    #[test]
    fn line_breaks_and_tabs_are_kept_where_they_belong() {
        let raw = "a\tb\r\nc";
        assert_eq!(text(raw), raw);
        assert_eq!(line(raw), "a\tb\\r\\nc");
        assert_eq!(value(raw), r"a\tb\r\nc");
        assert_eq!(colored_line("a\tb\r"), "a\tb");
    }

    #[test]
    fn colors_are_kept_in_program_output_only() {
        assert_eq!(colored_line("\x1b[1;31mred\x1b[m"), "\x1b[1;31mred\x1b[m\x1b[0m");
        assert_eq!(text("\x1b[31mred"), r"\u001b[31mred");
        // Cursor movement, queries, key modes, titles, links, clipboard, and truncated sequences.
        for hostile in [
            "\x1b[2A",
            "\x1b[6n",
            "\x1b[>4;1m",
            "\x1b[?4m",
            "\x1b]8;;http://x\x07",
            "\x1b]52;c;?\x07",
            "\x1b[31",
            "\x1b[",
            "\x1b",
            "\x1bP$qm\x1b\\",
            "\x1bc",
            "\u{9b}1m",
        ] {
            let shown = colored_line(hostile);
            assert!(!shown.contains(char::is_control), "{shown:?}");
        }
        let long = format!("\x1b[{}m", "1;".repeat(COLOR_PARAMETERS_MAX));
        assert!(!colored_line(&long).contains('\x1b'));
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let object = serde_json::json!({ "a": "\x1b[2J\n\t\u{9b}\u{202e}\x7f" });
        for json in [object.to_string(), format!("{object:#}")] {
            let escaped = text(&json);
            assert_ne!(escaped, json);
            assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), object);
        }
    }
}
