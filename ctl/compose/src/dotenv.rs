//! Environment files in the format of `docker compose`: quotes, comments and interpolation.

use std::collections::BTreeMap;

use types::text_file;

use crate::interpolate::interpolate;

/// Variables by name. A line without `=` declares a variable without a value.
pub(crate) type Values = BTreeMap<String, Option<String>>;

/// Windows ends lines with CR LF, and old macOS with CR alone. Both become LF.
pub(crate) fn with_line_feeds(text: &str) -> String {
    text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n")
}

/// Reads an environment file with credentials. It has the format of Docker Compose, but each value
/// has one line, in which `$` and `\` are plain characters. `lookup` supplies the value of a name
/// without `=`. Errors name the line.
pub fn literal_variables(
    bytes: &[u8],
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>, String> {
    let text = with_line_feeds(&text_file::decode(bytes)).replace('\r', "\n");
    let values = parse_lines(&text, lookup, Meaning::Literal)?;
    Ok(values.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
}

/// Receives the line and the name of each value that has lost a `$NAME`, because that is not set.
pub(crate) type ReportLoss<'a> = &'a dyn Fn(u32, &str);

/// How the text after `=` becomes a value.
#[derive(Clone, Copy)]
enum Meaning<'a> {
    Literal,
    /// Escapes and variables are replaced.
    Expanded {
        earlier_files: &'a Values,
        report_loss: ReportLoss<'a>,
    },
}

/// Parses a file; the last definition of a name wins. `$NAME` in a value is looked up with
/// `lookup`, then in earlier lines, then in `earlier_files`. Errors name the line.
pub(crate) fn parse(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    earlier_files: &Values,
    report_loss: ReportLoss,
) -> Result<Values, String> {
    parse_lines(text, lookup, Meaning::Expanded { earlier_files, report_loss })
}

fn parse_lines(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    meaning: Meaning,
) -> Result<Values, String> {
    let mut variables = Values::new();
    let mut rest = text;
    let mut line = 1;
    let mut line_start = 0;
    while !rest.is_empty() {
        let start = text.len() - rest.len();
        line += text[line_start..start].matches('\n').count() as u32;
        line_start = start;
        let with_line_number = |problem: String| format!("line {line}: {problem}");
        let check = |value: &str| {
            text_file::check_value(value).map_err(|problem| with_line_number(problem.to_owned()))
        };
        let (current_line, next_lines) = rest.split_once('\n').unwrap_or((rest, ""));
        let content = current_line.trim();
        if content.is_empty() || content.starts_with('#') {
            rest = next_lines;
            continue;
        }
        let (name, raw) = name_and_value(current_line);
        check(name)?;
        if name.is_empty() || name.contains(char::is_whitespace) {
            // The value stays out of the message, because it can be a password.
            return Err(with_line_number(format!("{name:?} is not a name: write NAME=value")));
        }
        let Some(raw) = raw else {
            // A name alone takes the value from `lookup`, or else keeps that of an earlier line.
            let entry = variables.entry(name.to_owned()).or_default();
            *entry = lookup(name).or(entry.take());
            rest = next_lines;
            continue;
        };
        let Meaning::Expanded { earlier_files, report_loss } = meaning else {
            check(literal(raw))?;
            variables.insert(name.to_owned(), Some(literal(raw).to_owned()));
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
            without_comment(raw).to_owned()
        };
        check(&unquoted)?;
        // As in a shell, single quotes prevent interpolation, and an unset variable is just empty.
        let value = if quote == Some('\'') {
            unquoted
        } else {
            let resolve = |name: &str| {
                let value_in = |values: &Values| values.get(name).cloned().flatten();
                lookup(name).or_else(|| value_in(&variables)).or_else(|| value_in(earlier_files))
            };
            let mut has_loss = false;
            let expanded = interpolate(&unquoted, &resolve, &mut |_| has_loss = true);
            if has_loss {
                report_loss(line, name);
            }
            expanded.map_err(with_line_number)?
        };
        variables.insert(name.to_owned(), Some(value));
    }
    Ok(variables)
}

/// Splits a line at its `=`, if it has one. Docker Compose also accepts `NAME: value`.
fn name_and_value(line: &str) -> (&str, Option<&str>) {
    match line.split_once(['=', ':']) {
        Some((name, after)) => (without_export(name), Some(after.trim_start())),
        None => (without_export(line), None),
    }
}

fn without_comment(raw: &str) -> &str {
    raw.split_once(" #").map_or(raw, |(value, _)| value).trim_end()
}

/// Removes a comment and the enclosing quotes. All other quotes belong to the value.
fn literal(raw: &str) -> &str {
    let is_end = |after: &str| {
        let rest = after.trim_start();
        rest.is_empty() || (rest.starts_with('#') && rest.len() < after.len())
    };
    let enclosed = ['"', '\''].into_iter().find_map(|quote| {
        let inside = raw.strip_prefix(quote)?;
        let (end, _) = inside.match_indices(quote).find(|(at, _)| is_end(&inside[at + 1..]))?;
        Some(&inside[..end])
    });
    enclosed.unwrap_or_else(|| without_comment(raw))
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
                // The text stays out of the message, because it can be the rest of a password.
                Err(format!(
                    "unexpected text after a quoted value: write \\{quote} for a plain {quote}"
                ))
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
        parse(text, &lookup, &earlier_files.into(), &|_, _| {})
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
    fn credentials_keep_all_their_characters() {
        for (text, expected) in [
            ("\u{feff}export P=a # key\r\n", "a"),
            ("# a\rP=b\n", "b"),
            ("P=a$b${c}$$\\n#d \t", "a$b${c}$$\\n#d"),
            (r#"P="a$b\n #c\""#, r"a$b\n #c\"),
            (r##"P="a"#b" # "c""##, "a\"#b"),
            ("P='it's'", "it's"),
            ("P=\"a\nQ=b\"", "\"a"),
            ("P='a'b", "'a'b"),
            ("P", "user"),
        ] {
            let values = literal_variables(text.as_bytes(), &|_| Some("user".to_owned()));
            assert_eq!(values.unwrap()["P"], expected, "{text}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (text, words) in [
            ("A=1\nB C=1", "line 2: \"B C\" is not a name"),
            ("A=\"x", "line 1: a \" is not closed"),
            ("A='x' y", "line 1: unexpected text after"),
            ("A=${}", "line 1: ${ must be followed"),
        ] {
            let problem = read(text).unwrap_err();
            assert!(problem.contains(words), "{text}: {problem}");
        }
        for text in ["A='x'hunter'", "A=x${hunter", "A=x${hunter!"] {
            assert!(!read(text).unwrap_err().contains("hunter"), "{text}");
        }
    }
}
