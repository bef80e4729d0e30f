//! Environment files in the format of `docker compose`: quotes, comments and interpolation.

use std::collections::BTreeMap;

use crate::interpolate::interpolate;

/// Variables by name. A line without `=` declares a variable without a value.
pub(crate) type Values = BTreeMap<String, Option<String>>;

/// Parses a file; the last definition of a name wins. `$NAME` in a value is looked up with
/// `lookup`, then in earlier lines, then in `earlier_files`. Errors name the line.
pub(crate) fn parse(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    earlier_files: &Values,
) -> Result<Values, String> {
    let mut variables = Values::new();
    let mut rest = text;
    while !rest.is_empty() {
        let consumed = &text[..text.len() - rest.len()];
        let with_line_number = |problem: String| {
            let line = consumed.matches('\n').count() + 1;
            format!("line {line}: {problem}")
        };
        let (current_line, next_lines) = rest.split_once('\n').unwrap_or((rest, ""));
        let content = current_line.trim();
        if content.is_empty() || content.starts_with('#') {
            rest = next_lines;
            continue;
        }
        // Docker Compose also accepts `NAME: value`.
        let (name, raw) = match current_line.split_once(['=', ':']) {
            Some((name, after)) => (without_export(name), Some(after.trim_start())),
            None => (without_export(current_line), None),
        };
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(with_line_number(format!("{content:?} must be NAME=value")));
        }
        let Some(raw) = raw else {
            // A name alone takes the value from `lookup`, or else keeps that of an earlier line.
            let entry = variables.entry(name.to_owned()).or_default();
            *entry = lookup(name).or(entry.take());
            rest = next_lines;
            continue;
        };
        let quote = raw.chars().next().filter(|first| matches!(first, '"' | '\''));
        let unquoted = if let Some(quote) = quote {
            // A quoted value can span several lines, so it is read from `rest`. `raw` is the end
            // of the first line of `rest`, which gives the offset of its quote.
            let quote_offset = current_line.len() - raw.len();
            let (inside, after) =
                quoted(&rest[quote_offset + 1..], quote).map_err(with_line_number)?;
            rest = after;
            inside
        } else {
            rest = next_lines;
            let (without_comment, _) = raw.split_once(" #").unwrap_or((raw, ""));
            without_comment.trim_end().to_owned()
        };
        // As in a shell, single quotes prevent interpolation, and an unset variable is just empty.
        let value = if quote == Some('\'') {
            unquoted
        } else {
            let resolve = |name: &str| {
                let value_in = |values: &Values| values.get(name).cloned().flatten();
                lookup(name).or_else(|| value_in(&variables)).or_else(|| value_in(earlier_files))
            };
            let ignore_missing = &mut |_: &str| {};
            interpolate(&unquoted, &resolve, ignore_missing).map_err(with_line_number)?
        };
        variables.insert(name.to_owned(), Some(value));
    }
    Ok(variables)
}

/// Trims a name, and removes the `export` that shell scripts put before it.
fn without_export(text: &str) -> &str {
    match text.trim().split_once(char::is_whitespace) {
        Some(("export", name)) => name.trim_start(),
        _ => text.trim(),
    }
}

/// Reads `text`, which follows an opening quote. Returns the value and the lines after its end.
fn quoted(text: &str, quote: char) -> Result<(String, &str), String> {
    let mut value = String::new();
    let mut chars = text.char_indices();
    while let Some((at, character)) = chars.next() {
        if character == quote {
            let after = &text[at + 1..];
            let (line, next_lines) = after.split_once('\n').unwrap_or((after, ""));
            let line = line.trim();
            return if line.is_empty() || line.starts_with('#') {
                Ok((value, next_lines))
            } else {
                Err(format!("unexpected text {line:?} after a quoted value"))
            };
        }
        if character != '\\' {
            value.push(character);
            continue;
        }
        let Some((_, escaped)) = chars.next() else { break };
        match escaped {
            _ if escaped == quote => value.push(quote),
            // Within single quotes, only the quote itself can be escaped.
            _ if quote == '\'' => value.extend(['\\', escaped]),
            'n' => value.push('\n'),
            'r' => value.push('\r'),
            't' => value.push('\t'),
            // Interpolation follows, and turns `$$` into a literal `$`.
            '$' => value.push_str("$$"),
            '\\' => value.push('\\'),
            _ => value.extend(['\\', escaped]),
        }
    }
    Err(format!("a {quote} is not closed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses with `SHELL=user` in the environment, and `EARLIER=file` from an earlier file.
    fn read(text: &str) -> Result<Values, String> {
        let lookup = |name: &str| (name == "SHELL").then(|| "user".to_owned());
        let earlier_files = [("EARLIER".to_owned(), Some("file".to_owned()))];
        parse(text, &lookup, &earlier_files.into())
    }

    #[test]
    fn values_are_read_as_by_compose() {
        // Each row has a file, and the value that it gives to the variable `P`.
        for (text, expected) in [
            ("# comment\r\nP=1 # one\r\n", Some("1")),
            ("export P = two words\n\n", Some("two words")),
            ("export\tP=1", Some("1")),
            ("export=1\nP=$export", Some("1")),
            ("A=1\nP=\"x\\n$A \\$A\" # end", Some("x\n1 $A")),
            ("P='$A #'", Some("$A #")),
            ("P=\"two\nlines\"\nQ=1", Some("two\nlines")),
            ("P=#ff8800", Some("#ff8800")),
            ("P= #ff8800\r\n", Some("#ff8800")),
            ("P=a#b", Some("a#b")),
            ("P=pa$1x$", Some("pa$1x$")),
            ("P=a\t#b", Some("a\t#b")),
            ("P: 'a=b'", Some("a=b")),
            ("P=a:b", Some("a:b")),
            (r"P='it\'s'", Some("it's")),
            (r"P='a\n\\'", Some(r"a\n\\")),
            (r#"P="a\'\"\\""#, Some(r#"a\'"\"#)),
            ("P", None),
            ("P=1\nP", Some("1")),
            ("P=", Some("")),
            ("P=${NO:-$SHELL}", Some("user")),
            ("SHELL=own\nP=$SHELL", Some("user")),
            ("P=$EARLIER", Some("file")),
            ("EARLIER=own\nP=$EARLIER", Some("own")),
        ] {
            assert_eq!(read(text).unwrap()["P"].as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (text, words) in [
            ("A=1\nB C=1", "line 2: \"B C=1\" must be"),
            ("A=\"x", "line 1: a \" is not closed"),
            ("A='x' y", "line 1: unexpected text \"y\""),
            ("A=${}", "line 1: ${ must be followed"),
        ] {
            let problem = read(text).unwrap_err();
            assert!(problem.contains(words), "{text}: {problem}");
        }
    }
}
