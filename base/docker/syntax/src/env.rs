//! Environment variables: `NAME=value`, `NAME` for the caller's value, and files with variables.

use types::container_spec::Variable;
use types::text_file;

/// Resolves a variable for a container. `NAME` alone takes its value from `lookup`, the caller's
/// environment. If it is not set there, it stays `NAME`, which unsets the variable of the image.
pub fn variable(text: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    match Variable::parse(text) {
        Ok(Variable { name, value: None }) => {
            Ok(lookup(name).map_or_else(|| name.to_owned(), |value| format!("{name}={value}")))
        }
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(format!("{text:?} must be NAME=value or NAME")),
    }
}

/// Parses a file with one variable per line, as in Docker: values are not unquoted. Ignores leading
/// spaces, lines that start with `#`, and a bare `NAME` that `lookup` does not have. An error
/// consists of the number of its line and the problem.
pub fn lines(
    text: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, (usize, String)> {
    let mut variables = vec![];
    // A file without any line feed can use carriage returns as line ends.
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    for (line, number) in text.split(line_end).zip(1..) {
        let line = line.trim_start().trim_end_matches('\r');
        if line.contains('\r') {
            let problem = "it contains a carriage return: save the file with one kind of line end";
            return Err((number, problem.to_owned()));
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        text_file::check_value(line).map_err(|problem| (number, problem.to_owned()))?;
        if name(line).contains(char::is_whitespace) {
            return Err((number, format!("variable {:?} contains spaces", name(line))));
        }
        let resolved = variable(line, &lookup).map_err(|problem| (number, problem))?;
        if resolved.contains('=') {
            variables.push(resolved);
        }
    }
    Ok(variables)
}

/// Merges variables. A later variable replaces an earlier one with the same name, at its position.
pub fn merge(variables: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut merged: Vec<String> = vec![];
    for variable in variables {
        match merged.iter_mut().find(|known| name(known) == name(&variable)) {
            Some(known) => *known = variable,
            None => merged.push(variable),
        }
    }
    merged
}

/// The `NAME` of `NAME=value` or `NAME`.
pub fn name(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(name: &str) -> Option<String> {
        (name == "HOME").then(|| "/root".to_owned())
    }

    #[test]
    fn all_kinds_of_line_ends_separate_lines() {
        for text in ["A=1\rB=2\r", "A=1\r\r\nB=2", "#\rA=1\rB=2"] {
            assert_eq!(lines(text, lookup).unwrap(), ["A=1", "B=2"], "{text:?}");
        }
        // With mixed line ends, the comment would otherwise swallow `C=3`.
        let (line, _) = lines("A=1\n# B\rC=3\n", lookup).unwrap_err();
        assert_eq!(line, 2);
    }

    #[test]
    fn bare_names_are_looked_up() {
        for (text, expected) in
            [("A=b=c", "A=b=c"), ("A=", "A="), ("HOME", "HOME=/root"), ("NOPE", "NOPE")]
        {
            assert_eq!(variable(text, lookup).as_deref(), Ok(expected));
        }
        assert!(variable("=x", lookup).is_err());
        assert!(variable("", lookup).is_err());
    }

    #[test]
    fn files_have_one_variable_per_line() {
        let text = "# caf\u{fffd}\n\n  A=1 2\nHOME\nNOPE\n  # more\nB=\n";
        assert_eq!(lines(text, lookup).unwrap(), ["A=1 2", "HOME=/root", "B="]);
        let (line, problem) = lines("A=1\nB C=1\n", lookup).unwrap_err();
        assert_eq!((line, problem.as_str()), (2, "variable \"B C\" contains spaces"));
        assert!(lines("A=caf\u{fffd}", lookup).unwrap_err().1.contains("UTF-8"));
    }

    #[test]
    fn later_variables_replace_earlier_ones() {
        let variables = ["A=1", "B=2", "A=3"].map(String::from);
        assert_eq!(merge(variables), ["A=3", "B=2"]);
    }
}
