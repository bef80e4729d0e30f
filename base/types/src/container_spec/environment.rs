//! Environment variables.

/// A variable as in a spec: `NAME=value`, or `NAME` to remove a variable of the image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variable<'a> {
    pub name: &'a str,
    pub value: Option<&'a str>,
}

/// A text is not an environment variable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VariableError {
    /// The kernel truncates texts at a NUL character.
    #[error("must not contain a NUL character")]
    Nul,
    #[error(
        "{0:?} is not a valid environment variable: it must be NAME=value, or NAME to remove a variable \
         of the image"
    )]
    NoName(String),
}

impl<'a> Variable<'a> {
    /// Parses a variable without copying it.
    pub fn parse(text: &'a str) -> Result<Self, VariableError> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (text, None),
        };
        if text.contains('\0') {
            return Err(VariableError::Nul);
        }
        if name.is_empty() {
            return Err(VariableError::NoName(text.to_owned()));
        }
        Ok(Self { name, value })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_have_names() {
        for (text, name, value) in
            [("A=b=c", "A", Some("b=c")), ("A=", "A", Some("")), ("A", "A", None)]
        {
            assert_eq!(Variable::parse(text), Ok(Variable { name, value }));
        }
        for text in ["", "=x", "A=\0"] {
            assert!(Variable::parse(text).is_err(), "{text:?}");
        }
    }
}
