//! Parsers of Dockerfiles and of the patterns of ignored files.

use dockerfile::{Expander, Ignore, VALUE_BYTES_MAX, excerpt};

/// The line numbers of warnings and errors must lie within the file.
pub(crate) fn dockerfile(data: &[u8]) {
    match dockerfile::parse(data) {
        Ok(file) => {
            for warning in dockerfile::check(&file) {
                assert!(!excerpt("Dockerfile", &file.text, warning.lines).is_empty());
            }
        }
        Err(error) => {
            let lines = error.lines.unwrap_or_default();
            assert!(lines.first <= lines.last);
            assert!(lines.last <= data.len() + 1);
        }
    }
}

/// The length of an expanded text is limited, whatever the values of the variables are.
pub(crate) fn variables(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    // The length of its name makes a variable unset, empty or long.
    let lookup = |name: &str| match name.len() % 3 {
        0 => None,
        1 => Some(String::new()),
        _ => Some(name.repeat(10)),
    };
    let escape = '\\';
    let mut expander = Expander::new(escape, &lookup);
    for expanded in [expander.word(&text), expander.document(&text)] {
        let length = expanded.map_or(0, |expanded| expanded.len());
        // An invalid byte of the input becomes a replacement character of three bytes.
        assert!(length <= VALUE_BYTES_MAX.max(data.len() * 3) + VALUE_BYTES_MAX);
    }
}

/// The first line is a path, the others are patterns. If a directory is skipped as a whole, the
/// patterns must also exclude the files in it. `Ignore::line` finds the line that excludes a path.
pub(crate) fn ignored_files(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (path, patterns) = text.split_once('\n').unwrap_or((&text, ""));
    if let Ok(ignore) = Ignore::parse(patterns)
        && ignore.line(path).is_some()
        && ignore.skips_below(path)
    {
        let below = format!("{path}/below");
        assert!(ignore.line(&below).is_some(), "{path} is skipped, but not {below}");
    }
}
