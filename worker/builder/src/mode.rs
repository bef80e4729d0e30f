//! File modes of `--chmod`.

/// A mode in octal or symbolic form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FileMode {
    Octal(u32),
    Symbolic(Vec<Clause>),
}

/// A part such as `go=rX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Clause {
    /// Mask of the mode bits that belong to the selected classes (`u`, `g`, `o`).
    mask: u32,
    /// `+`, `-` or `=`.
    operator: char,
    /// Any of `rwxXst`.
    permissions: String,
}

impl FileMode {
    /// Parses `755` or `u=rwX,go=rX`.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "invalid chmod parameter: '{text}'. it should be octal string and between 0 and 07777"
            )
        };
        if text.starts_with(|c: char| c.is_ascii_digit()) {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o7777);
            return mode.map(Self::Octal).ok_or_else(invalid);
        }
        let clauses: Option<Vec<Clause>> = text.split(',').map(parse_clause).collect();
        clauses.map(Self::Symbolic).ok_or_else(invalid)
    }

    /// The new mode of a file.
    pub(crate) fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        let clauses = match self {
            Self::Octal(mode) => return *mode,
            Self::Symbolic(clauses) => clauses,
        };
        clauses.iter().fold(mode, |mode, clause| {
            let mut bits = 0;
            for permission in clause.permissions.chars() {
                bits |= match permission {
                    'r' => 0o444,
                    'w' => 0o222,
                    'x' => 0o111,
                    'X' if is_directory || mode & 0o111 != 0 => 0o111,
                    's' => 0o6000,
                    't' => 0o1000,
                    _ => 0,
                };
            }
            bits &= clause.mask;
            match clause.operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _equals_sign => mode & !(clause.mask & 0o777) | bits,
            }
        })
    }
}

fn parse_clause(text: &str) -> Option<Clause> {
    let at = text.find(['+', '-', '='])?;
    let (classes, rest) = text.split_at(at);
    let masks = classes
        .chars()
        .map(|class| match class {
            // Each class also has one special bit: setuid, setgid or sticky.
            'u' => Some(0o4700),
            'g' => Some(0o2070),
            'o' => Some(0o1007),
            'a' => Some(0o7777),
            _ => None,
        })
        .collect::<Option<Vec<u32>>>()?;
    let permissions = rest[1..].to_owned();
    let is_valid = permissions.chars().all(|c| "rwxXst".contains(c));
    is_valid.then(|| Clause {
        mask: if classes.is_empty() { 0o7777 } else { masks.iter().fold(0, |a, b| a | b) },
        operator: rest.chars().next().unwrap_or('='),
        permissions,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_octal_or_symbolic() {
        // The new modes of a file that had 644, and of a directory that had 755.
        for (text, file, directory) in [
            ("640", 0o640, 0o640),
            ("4755", 0o4755, 0o4755),
            ("u=rwX,go=rX", 0o644, 0o755),
            ("+x", 0o755, 0o755),
            ("a-w", 0o444, 0o555),
            ("u+s,g-r", 0o4604, 0o4715),
        ] {
            let mode = FileMode::parse(text).unwrap();
            for (old, is_directory, new) in [(0o644, false, file), (0o755, true, directory)] {
                assert_eq!(mode.apply(old, is_directory), new, "{text}");
            }
        }
        for text in ["99", "77777", "", "u", "u=z", "x+r"] {
            assert!(FileMode::parse(text).is_err(), "{text}");
        }
    }
}
