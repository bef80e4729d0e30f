//! File modes of `--chmod`.

const ALL_BITS: u32 = 0o7777;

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
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= ALL_BITS);
            return mode.map(Self::Octal).ok_or_else(invalid);
        }
        let clauses: Option<Vec<Clause>> = text.split(',').map(parse_clause).collect();
        clauses.map(Self::Symbolic).ok_or_else(invalid)
    }

    pub(crate) fn apply(&self, old_mode: u32, is_directory: bool) -> u32 {
        let clauses = match self {
            Self::Octal(new_mode) => return *new_mode,
            Self::Symbolic(clauses) => clauses,
        };
        clauses.iter().fold(old_mode, |mode, clause| {
            let mut bits = 0;
            for permission in clause.permissions.chars() {
                bits |= match permission {
                    'r' => 0o444,
                    'w' => 0o222,
                    'x' => 0o111,
                    'X' if is_directory || mode & 0o111 != 0 => 0o111,
                    's' => 0o6000,
                    't' => 0o1000,
                    _ineffective_x => 0,
                };
            }
            bits &= clause.mask;
            match clause.operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                // `=` only replaces the permissions; setuid, setgid and the sticky bit stay.
                _equals_sign => (mode & !(clause.mask & 0o777)) | bits,
            }
        })
    }
}

fn parse_clause(text: &str) -> Option<Clause> {
    let (classes, permissions) = text.split_once(['+', '-', '='])?;
    let operator = text[classes.len()..].chars().next()?;
    // A clause without classes applies to all of them.
    let mut mask = if classes.is_empty() { ALL_BITS } else { 0 };
    for class in classes.chars() {
        // Each class also has one special bit: setuid, setgid or sticky.
        mask |= match class {
            'u' => 0o4700,
            'g' => 0o2070,
            'o' => 0o1007,
            'a' => ALL_BITS,
            _ => return None,
        };
    }
    let is_valid = permissions.chars().all(|letter| "rwxXst".contains(letter));
    is_valid.then(|| Clause { mask, operator, permissions: permissions.to_owned() })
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
