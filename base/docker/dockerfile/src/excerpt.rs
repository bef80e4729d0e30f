//! Excerpts of a Dockerfile for error messages.

use std::fmt::Write as _;

use crate::Lines;

/// Shows `lines` of the file `name` with their neighbors, as BuildKit does. Empty if `text` does
/// not have these lines.
pub fn excerpt(name: &str, text: &str, lines: Lines) -> String {
    let rows: Vec<&str> = text.split('\n').collect();
    let last = lines.last.min(rows.len());
    if lines.first == 0 || lines.first > last {
        return String::new();
    }
    // A single line needs more context.
    let neighbors = if lines.first == last { 2 } else { 1 };
    let shown = lines.first.saturating_sub(neighbors).max(1)..=(last + neighbors).min(rows.len());
    let separator = "-".repeat(20);
    let mut excerpt = format!("{name}:{}\n{separator}\n", lines.first);
    for number in shown {
        let mark = if (lines.first..=last).contains(&number) { ">>>" } else { "   " };
        let line = format!(" {number:>3} | {mark} {}", rows[number - 1]);
        let _ = writeln!(excerpt, "{}", line.trim_end());
    }
    excerpt + &separator + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpts_have_neighboring_lines() {
        let text = "FROM a\nRUN b\n\nCOPY c \\\n  d\nRUN e\n";
        // The last range exceeds the text, whose final line break is followed by an empty line 7.
        for (first, last, expected) in [
            (1, 1, " 1 | >>> FROM a\n   2 |     RUN b\n   3 |\n"),
            (4, 5, " 3 |\n   4 | >>> COPY c \\\n   5 | >>>   d\n   6 |     RUN e\n"),
            (7, 9, " 5 |       d\n   6 |     RUN e\n   7 | >>>\n"),
        ] {
            let excerpt = excerpt("Dockerfile", text, Lines { first, last });
            let dashes = "-".repeat(20);
            let expected = format!("Dockerfile:{first}\n{dashes}\n  {expected}{dashes}\n");
            assert_eq!(excerpt, expected);
        }
        assert_eq!(excerpt("Dockerfile", text, Lines::at(9)), "");
    }
}
