//! Here-documents (`<<EOF`), whose lines follow their instruction.

use crate::words::words;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heredoc {
    /// The delimiter that ends the text, without quotes: `EOF`.
    pub name: String,
    /// The redirection in the instruction, without spaces: `<<EOF` or `<<-"EOF"`.
    pub word: String,
    /// Whether variables are expanded, which is the case if the delimiter has no quotes.
    pub expands: bool,
    /// Whether leading tabs are removed from the lines (`<<-`).
    pub strips_tabs: bool,
    /// As written, with the last line break.
    pub text: String,
}

impl Heredoc {
    /// The text, without leading tabs if `strips_tabs` is set.
    #[must_use]
    pub fn content(&self) -> String {
        if !self.strips_tabs {
            return self.text.clone();
        }
        let lines = self.text.split_inclusive('\n');
        lines.map(|line| line.trim_start_matches('\t')).collect()
    }

    /// Whether a line ends the document.
    pub(crate) fn is_ended_by(&self, line: &str) -> bool {
        if self.strips_tabs {
            line.trim_start_matches('\t') == self.name
        } else {
            line == self.name
        }
    }
}

/// The here-documents that the arguments of an instruction open. Their texts are still empty.
pub(crate) fn opened_heredocs(arguments: &str, escape: char) -> Vec<Heredoc> {
    let mut found = Vec::new();
    let mut words = words(arguments, escape).into_iter().peekable();
    while let Some(word) = words.next() {
        // A file descriptor can precede the operator: `3<<EOF`.
        let operator = word.trim_start_matches(|c: char| c.is_ascii_digit());
        let Some(rest) = operator.strip_prefix("<<") else { continue };
        let (strips_tabs, mut name) = match rest.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, rest),
        };
        let mut redirection = word.to_owned();
        // In `<< EOF`, the delimiter is the next word.
        if name.is_empty()
            && let Some(next) = words.next()
        {
            name = next;
            redirection = format!("{word}{next}");
        }
        // `<<<` is the shell's here-string, which has no further lines.
        if name.starts_with('<') {
            continue;
        }
        let end = name.find([';', '|', '&', '(', ')', '<', '>']);
        let name = &name[..end.unwrap_or(name.len())];
        let unquoted = name.replace(['"', '\''], "");
        if !unquoted.is_empty() {
            found.push(Heredoc {
                expands: unquoted.len() == name.len(),
                name: unquoted,
                word: redirection,
                strips_tabs,
                text: String::new(),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_found_in_arguments() {
        // Each expected here-document is `(name, expands, strips_tabs)`.
        for (arguments, expected) in [
            ("<<EOF", &[("EOF", true, false)][..]),
            ("<<-'EOF' /x", &[("EOF", false, true)]),
            ("<<A cat > /d && <<\"B\" cat", &[("A", true, false), ("B", false, false)]),
            ("<< EOF cat", &[("EOF", true, false)]),
            ("cat <<EOF; echo", &[("EOF", true, false)]),
            ("cat 3<<EOF", &[("EOF", true, false)]),
            ("cat <<<text", &[]),
            ("echo '<<EOF'", &[]),
            ("echo $((1<<2))", &[]),
        ] {
            let found = opened_heredocs(arguments, '\\');
            let found: Vec<_> = found
                .iter()
                .map(|heredoc| (heredoc.name.as_str(), heredoc.expands, heredoc.strips_tabs))
                .collect();
            assert_eq!(found, expected, "{arguments}");
        }
    }
}
