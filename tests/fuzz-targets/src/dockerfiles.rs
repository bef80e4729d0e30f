//! Fuzz targets for Dockerfiles, the expansion of variables, and the patterns of ignored files.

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
            let Some(lines) = error.lines else { return };
            assert!(lines.first <= lines.last);
            assert!(lines.last <= data.len() + 1, "n bytes form at most n + 1 lines");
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
    // An invalid byte of the input becomes a replacement character of three bytes.
    let text_bytes_max = data.len() * 3;
    // A text without variables is returned, even above the limit. One value is the margin.
    let result_bytes_max = VALUE_BYTES_MAX.max(text_bytes_max) + VALUE_BYTES_MAX;
    for expanded in [expander.word(&text), expander.document(&text)].into_iter().flatten() {
        assert!(expanded.len() <= result_bytes_max);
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
