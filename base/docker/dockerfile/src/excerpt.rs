//! Excerpts of a Dockerfile for error messages.

use crate::Lines;

const SEPARATOR: &str = "--------------------";

/// Shows `lines` of the file `name` with their neighbors, as BuildKit does. Empty if `text` does
/// not have these lines.
pub fn excerpt(name: &str, text: &str, lines: Lines) -> String {
    let all_lines: Vec<&str> = text.split('\n').collect();
    let marked = lines.first..=lines.last.min(all_lines.len());
    if lines.first == 0 || marked.is_empty() {
        return String::new();
    }
    // BuildKit shows two neighbors on each side of a single line, and otherwise one.
    let neighbors: usize = if marked.start() == marked.end() { 2 } else { 1 };
    let first_shown = marked.start().saturating_sub(neighbors).max(1);
    let last_shown = (marked.end() + neighbors).min(all_lines.len());
    let mut excerpt = format!("{name}:{}\n{SEPARATOR}\n", lines.first);
    for number in first_shown..=last_shown {
        let mark = if marked.contains(&number) { ">>>" } else { "   " };
        excerpt.push_str(format!(" {number:>3} | {mark} {}", all_lines[number - 1]).trim_end());
        excerpt.push('\n');
    }
    excerpt + SEPARATOR + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excerpts_have_neighboring_lines() {
        let text = "FROM a\nRUN b\n\nCOPY c \\\n  d\nRUN e\n";
        // The last range exceeds the text, whose final line break is followed by an empty line 7.
        for (first, last, shown) in [
            (1, 1, &["1 | >>> FROM a", "2 |     RUN b", "3 |"][..]),
            (4, 5, &["3 |", "4 | >>> COPY c \\", "5 | >>>   d", "6 |     RUN e"]),
            (7, 9, &["5 |       d", "6 |     RUN e", "7 | >>>"]),
        ] {
            let body = shown.join("\n   ");
            let expected = format!("Dockerfile:{first}\n{SEPARATOR}\n   {body}\n{SEPARATOR}\n");
            assert_eq!(excerpt("Dockerfile", text, Lines { first, last }), expected);
        }
        assert_eq!(excerpt("Dockerfile", text, Lines::at(9)), "");
    }
}
