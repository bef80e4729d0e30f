//! Variables in values: `$NAME`, `${NAME}`, `${NAME:-default}`, `${NAME:?error}`, `${NAME:+other}`.

/// Maximum depth of defaults within defaults.
const DEPTH_MAX: usize = 16;

/// Maximum length of the result, in bytes. The largest config that a file can define inline fits.
const BYTES_MAX: usize = 1 << 20;

/// Replaces the variables of a text. `report_missing` receives each unset one that has no default.
pub(crate) fn interpolate(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    report_missing: &mut dyn FnMut(&str),
) -> Result<String, String> {
    let output = String::with_capacity(text.len());
    let mut expander = Expander { rest: text, lookup, report_missing, output };
    let is_used = true;
    let depth = 0;
    expander.expand(is_used, depth)?;
    Ok(expander.output)
}

struct Expander<'t> {
    /// The input that is not parsed yet.
    rest: &'t str,
    lookup: &'t dyn Fn(&str) -> Option<String>,
    report_missing: &'t mut dyn FnMut(&str),
    output: String,
}

impl<'t> Expander<'t> {
    /// Processes the text up to its end or, in a default, up to the closing brace. `is_used` is
    /// false in a branch that is only parsed, such as the default of a variable that is set.
    fn expand(&mut self, is_used: bool, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("defaults are nested deeper than {DEPTH_MAX} levels"));
        }
        // Braces within a default, such as those of a Go template.
        let mut open_braces = 0_usize;
        loop {
            let is_special = |next: char| next == '$' || (depth > 0 && matches!(next, '{' | '}'));
            let Some(at) = self.rest.find(is_special) else {
                self.push(self.rest, is_used)?;
                self.rest = "";
                return match depth {
                    0 => Ok(()),
                    _ => Err("a \"}\" is missing after ${".to_owned()),
                };
            };
            let (before, special) = self.rest.split_at(at);
            self.push(before, is_used)?;
            self.rest = &special[1..];
            match special.as_bytes()[0] {
                b'$' => self.variable(is_used, depth)?,
                b'}' if open_braces == 0 => return Ok(()),
                b'}' => {
                    open_braces -= 1;
                    self.push("}", is_used)?;
                }
                // The only other special character is `{`.
                _ => {
                    open_braces += 1;
                    self.push("{", is_used)?;
                }
            }
        }
    }

    /// Processes a variable after its `$`.
    fn variable(&mut self, is_used: bool, depth: usize) -> Result<(), String> {
        if self.skip('$') {
            return self.push("$", is_used);
        }
        if !self.skip('{') {
            return match self.take_name() {
                Some(name) => self.push_variable(name, is_used),
                // Regular expressions and password hashes have a plain `$`.
                None => self.push("$", is_used),
            };
        }
        let problem = "${ must be followed by the name of a variable: write $$ for a plain $";
        let name = self.take_name().ok_or(problem)?;
        if self.skip('}') {
            return self.push_variable(name, is_used);
        }
        // With a colon before the operator, an empty variable counts as unset.
        let has_colon = self.skip(':');
        let found = if is_used { (self.lookup)(name) } else { None };
        let value = found.filter(|text| !has_colon || !text.is_empty());
        if self.skip('-') {
            // Only one of the default and the value adds to the output.
            self.expand(is_used && value.is_none(), depth + 1)?;
            self.push(&value.unwrap_or_default(), is_used)
        } else if self.skip('+') {
            self.expand(is_used && value.is_some(), depth + 1)
        } else if self.skip('?') {
            // The reason can have variables, so it is expanded into the output and read back.
            let start = self.output.len();
            let is_missing = is_used && value.is_none();
            self.expand(is_missing, depth + 1)?;
            if is_missing {
                let reason = &self.output[start..];
                let separator = if reason.is_empty() { "" } else { ": " };
                return Err(format!("variable {name} is required{separator}{reason}"));
            }
            self.push(&value.unwrap_or_default(), is_used)
        } else {
            // The supposed name stays out of the message, because it can be a part of a password.
            let problem =
                "expected \"}\", \":-\", \":?\" or \":+\" after ${NAME: write $$ for a plain $";
            Err(problem.to_owned())
        }
    }

    /// Consumes the next character if it is the expected one, and returns whether it was.
    fn skip(&mut self, expected: char) -> bool {
        let Some(rest) = self.rest.strip_prefix(expected) else { return false };
        self.rest = rest;
        true
    }

    fn take_name(&mut self) -> Option<&'t str> {
        let ends_name = |next: char| !next.is_ascii_alphanumeric() && next != '_';
        let end = self.rest.find(ends_name).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        if name.is_empty() || name.starts_with(|first: char| first.is_ascii_digit()) {
            return None;
        }
        self.rest = rest;
        Some(name)
    }

    fn push_variable(&mut self, name: &str, is_used: bool) -> Result<(), String> {
        if !is_used {
            return Ok(());
        }
        let value = (self.lookup)(name);
        if value.is_none() {
            (self.report_missing)(name);
        }
        self.push(&value.unwrap_or_default(), is_used)
    }

    fn push(&mut self, text: &str, is_used: bool) -> Result<(), String> {
        if !is_used {
            return Ok(());
        }
        self.output.push_str(text);
        if self.output.len() > BYTES_MAX {
            Err(format!("the value with its variables has more than {BYTES_MAX} bytes"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interpolated text, followed by the names of the variables that were reported as missing.
    fn outcome(text: &str) -> Result<String, String> {
        let lookup = |name: &str| match name {
            "V" => Some("1.2".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        let mut missing = String::new();
        let result = interpolate(text, &lookup, &mut |name| missing.push_str(name))?;
        Ok(result + &missing)
    }

    #[test]
    fn variables_are_replaced() {
        for (text, expected) in [
            ("a", "a"),
            ("$V ${V}", "1.2 1.2"),
            ("x:$V-alpine", "x:1.2-alpine"),
            ("$$V $$", "$V $"),
            ("<${V:-d}> <${V-d}> <${EMPTY:-d}> <${EMPTY-d}>", "<1.2> <1.2> <d> <>"),
            ("${NO:-a b}${NO-}", "a b"),
            ("<${V:+set}> <${NO:+set}> <${EMPTY+set}> <${EMPTY:+set}>", "<set> <> <set> <>"),
            ("${NO:-${EMPTY:-${V}}}", "1.2"),
            ("${V:-${NO:?never used}}", "1.2"),
            ("${V:?must}", "1.2"),
            ("${NO:-{{.Node.Hostname}}}!", "{{.Node.Hostname}}!"),
            ("${V:-{{.Node.Hostname}}}!", "1.2!"),
            // The text becomes empty, and `outcome` appends the missing name.
            ("$UNSET", "UNSET"),
            ("^/old/(.*)$", "^/old/(.*)$"),
            ("$1 $(date) $ $2y$05$V", "$1 $(date) $ $2y$051.2"),
            ("${NO:-a$}", "a$"),
        ] {
            assert_eq!(outcome(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_variables_are_rejected() {
        for (text, words) in [
            ("${T:?say which}", "variable T is required: say which"),
            ("${EMPTY:?}", "variable EMPTY is required"),
            ("${1}", "write $$"),
            ("${}", "write $$"),
            ("${V", "expected \"}\""),
            ("${V!x}", "expected \"}\""),
            ("${V:-x", "\"}\" is missing"),
        ] {
            let problem = outcome(text).unwrap_err();
            assert!(problem.contains(words), "{text}: {problem}");
        }
        let deep = "${A:-".repeat(10_000);
        assert!(outcome(&deep).unwrap_err().contains("nested deeper"));
        let long = "$V".repeat(BYTES_MAX);
        assert!(outcome(&long).unwrap_err().contains("more than"));
    }
}
