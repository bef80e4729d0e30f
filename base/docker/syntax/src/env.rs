//! Environment variables: `NAME=value`, `NAME` for the local value, and files with variables.

use types::container_spec::Variable;
use types::text_file::without_mark;

/// Resolves a variable for a container. `NAME` alone takes its value from `local`, the caller's
/// environment. If it is not set there, it stays `NAME`, which unsets the variable of the image.
pub fn variable(text: &str, local: impl Fn(&str) -> Option<String>) -> Result<String, String> {
    match Variable::parse(text) {
        Ok(Variable { name, value: None }) => {
            Ok(local(name).map_or_else(|| name.to_owned(), |value| format!("{name}={value}")))
        }
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(format!("{text:?} must be NAME=value or NAME")),
    }
}

/// Parses a file with one variable per line, as in Docker: values are not unquoted. Ignores a byte
/// order mark, leading spaces, lines that start with `#`, and a bare `NAME` that `local` does not
/// have. An error has the number of its line.
pub fn lines(
    text: &str,
    local: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, (usize, String)> {
    let mut variables = vec![];
    // A file without any line feed can use carriage returns as line ends.
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    for (index, line) in without_mark(text).split(line_end).enumerate() {
        let line = line.trim_start().trim_end_matches('\r');
        if line.contains('\r') {
            let problem = "it contains a carriage return: save the file with one kind of line end";
            return Err((index + 1, problem.to_owned()));
        }
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let name = line.split_once('=').map_or(line, |(name, _)| name);
        if name.contains(char::is_whitespace) {
            return Err((index + 1, format!("variable {name:?} contains spaces")));
        }
        let variable = variable(line, &local).map_err(|problem| (index + 1, problem))?;
        if variable.contains('=') {
            variables.push(variable);
        }
    }
    Ok(variables)
}

/// Merges variables. A later variable replaces an earlier one with the same name, at its position.
pub fn merge(variables: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut merged: Vec<String> = vec![];
    for variable in variables {
        let name = name(&variable);
        match merged.iter_mut().find(|known| self::name(known) == name) {
            Some(known) => *known = variable,
            None => merged.push(variable),
        }
    }
    merged
}

pub fn name(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local(name: &str) -> Option<String> {
        (name == "HOME").then(|| "/root".to_owned())
    }

    #[test]
    fn lines_are_never_merged() {
        for text in ["A=1\rB=2\r", "A=1\r\r\nB=2", "\u{feff}#\rA=1\rB=2"] {
            assert_eq!(lines(text, local).unwrap(), ["A=1", "B=2"], "{text:?}");
        }
        // With mixed line ends, the comment would otherwise swallow `C=3`.
        let (line, _) = lines("A=1\n# B\rC=3\n", local).unwrap_err();
        assert_eq!(line, 2);
    }

    #[test]
    fn variables() {
        for (text, expected) in
            [("A=b=c", "A=b=c"), ("A=", "A="), ("HOME", "HOME=/root"), ("NOPE", "NOPE")]
        {
            assert_eq!(variable(text, local).as_deref(), Ok(expected));
        }
        assert!(variable("=x", local).is_err());
        assert!(variable("", local).is_err());
    }

    #[test]
    fn files() {
        let text = "\u{feff}# comment\n\n  A=1 2\nHOME\nNOPE\n  # more\nB=\n";
        assert_eq!(lines(text, local).unwrap(), ["A=1 2", "HOME=/root", "B="]);
        let (line, problem) = lines("A=1\nB C=1\n", local).unwrap_err();
        assert_eq!((line, problem.as_str()), (2, "variable \"B C\" contains spaces"));
    }

    #[test]
    fn later_variables_replace_earlier_ones() {
        let variables = ["A=1", "B=2", "A=3"].map(String::from);
        assert_eq!(merge(variables), ["A=3", "B=2"]);
    }
}
