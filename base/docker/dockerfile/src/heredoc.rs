//! Here-documents (`<<EOF`), whose lines follow their instruction.

use crate::words::split_words;

const QUOTES: [char; 2] = ['"', '\''];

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
    /// The lines of the document as written, with tabs and with the last line break.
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

    pub(crate) fn is_ended_by(&self, line: &str) -> bool {
        let unindented = if self.strips_tabs { line.trim_start_matches('\t') } else { line };
        unindented == self.name
    }
}

/// The here-documents that the arguments of an instruction open. Their texts are still empty.
/// `escape` is the escape character of the Dockerfile.
pub(crate) fn opened_heredocs(arguments: &str, escape: char) -> Vec<Heredoc> {
    let mut found = Vec::new();
    let mut remaining_words = split_words(arguments, escape).into_iter();
    while let Some(word) = remaining_words.next() {
        // A file descriptor can precede the operator: `3<<EOF`.
        let without_descriptor = word.trim_start_matches(|digit: char| digit.is_ascii_digit());
        let Some(rest) = without_descriptor.strip_prefix("<<") else { continue };
        let strips_tabs = rest.starts_with('-');
        let mut operand = rest.strip_prefix('-').unwrap_or(rest);
        let mut redirection = word.to_owned();
        // In `<< EOF`, the delimiter is the next word.
        if operand.is_empty()
            && let Some(next) = remaining_words.next()
        {
            operand = next;
            redirection.push_str(next);
        }
        // `<<<` is the shell's here-string, which has no further lines.
        if operand.starts_with('<') {
            continue;
        }
        // An operator of the shell ends the delimiter, as in `<<EOF;`.
        let end = operand.find([';', '|', '&', '(', ')', '<', '>']);
        let delimiter = &operand[..end.unwrap_or(operand.len())];
        let unquoted = delimiter.replace(QUOTES, "");
        if !unquoted.is_empty() {
            found.push(Heredoc {
                expands: !delimiter.contains(QUOTES),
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
            let heredocs = opened_heredocs(arguments, '\\');
            let found: Vec<_> = heredocs
                .iter()
                .map(|heredoc| (heredoc.name.as_str(), heredoc.expands, heredoc.strips_tabs))
                .collect();
            assert_eq!(found, expected, "{arguments}");
        }
    }
}
