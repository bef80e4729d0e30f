//! Log output on standard error: one line per event.
//!
//! Fields contain text from nodes, containers and clients. This text must not forge further log
//! lines or control the terminal of the person who reads the log.

use std::io::{self, IsTerminal as _, Write};

use types::escape;

use crate::RecentLog;

/// Writes each event as one line. Control characters are escaped as in JSON, so JSON stays valid.
#[derive(Debug)]
pub struct LogOutput<W> {
    stream: W,
    /// Keeps the latest lines for `swarmctl debug bundle`.
    recent: RecentLog,
    /// Whether the escape sequences for colors pass unescaped.
    is_colored: bool,
}

impl LogOutput<io::Stderr> {
    /// Standard error, with colors if it is a terminal. `recent` receives a copy.
    #[must_use]
    pub fn stderr(recent: RecentLog) -> Self {
        let stream = io::stderr();
        let is_colored = stream.is_terminal();
        Self { stream, recent, is_colored }
    }

    pub fn is_colored(&self) -> bool {
        self.is_colored
    }
}

impl<W: Write> Write for LogOutput<W> {
    /// Receives one event at a time, which is how `tracing-subscriber` writes them.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let with_newline = String::from_utf8_lossy(event);
        let text = with_newline.strip_suffix('\n').unwrap_or(&with_newline);
        let line = if self.is_colored { escape::colored_line(text) } else { escape::line(text) };
        self.recent.add(&line);
        self.stream.write_all(format!("{line}\n").as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct Buffer(Arc<Mutex<Vec<u8>>>);

    impl Write for Buffer {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Returns a factory of writers into `buffer`.
    fn writer(
        buffer: &Buffer,
        recent: &RecentLog,
        is_colored: bool,
    ) -> impl Fn() -> LogOutput<Buffer> + use<> {
        let stream = buffer.clone();
        let recent = recent.clone();
        move || LogOutput { stream: stream.clone(), recent: recent.clone(), is_colored }
    }

    /// Logs `hostile` as a message and as each kind of field, and returns the output.
    fn log(hostile: &str, is_colored: bool) -> String {
        let buffer = Buffer::default();
        let output = writer(&buffer, &RecentLog::default(), is_colored);
        let subscriber =
            tracing_subscriber::fmt().with_ansi(is_colored).with_writer(output).finish();
        let error: &(dyn std::error::Error + 'static) = &io::Error::other(hostile.to_owned());
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(%hostile, debug = ?hostile, error, "{hostile}");
        });
        String::from_utf8(buffer.0.lock().clone()).unwrap()
    }

    #[test]
    fn json_stays_valid() {
        let buffer = Buffer::default();
        let recent = RecentLog::default();
        let is_colored = false;
        let subscriber = tracing_subscriber::fmt()
            .json()
            .with_writer(writer(&buffer, &recent, is_colored))
            .finish();
        // U+009B starts a control sequence in terminals, and U+202E reverses the text direction.
        let hostile = "a\nforged\u{9b}2J\u{202e}\"b";
        tracing::subscriber::with_default(subscriber, || tracing::info!(hostile, "event"));
        let text = String::from_utf8(buffer.0.lock().clone()).unwrap();
        assert_eq!(text.matches('\n').count(), 1, "{text:?}");
        assert!(text.is_ascii(), "{text:?}");
        let event: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(event["fields"]["hostile"], hostile);
        assert_eq!(recent.lines(), [text.trim_end()]);
    }

    #[test]
    fn events_are_single_lines_without_control_characters() {
        // `ESC [2J` and `U+009B 2J` clear the screen, and U+202E reverses the text direction.
        let hostile = "a\nforged\r\x1b[2J\u{9b}2J\u{202e}b";
        let [plain, colored] = [false, true].map(|is_colored| log(hostile, is_colored));
        assert_eq!(plain.matches('\n').count(), 1, "{plain:?}");
        assert!(!plain.trim_end().contains(char::is_control), "{plain:?}");
        assert!(!plain.contains('\u{202e}'), "{plain:?}");
        assert_eq!(colored.matches('\n').count(), 1, "{colored:?}");
        assert!(colored.contains("\x1b[32m INFO"), "the level is green: {colored:?}");
        assert!(!colored.contains("\x1b[2J"), "{colored:?}");
        assert!(!colored.contains(['\r', '\u{9b}', '\u{202e}']), "{colored:?}");
    }
}
