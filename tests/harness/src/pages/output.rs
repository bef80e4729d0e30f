//! Compares the output of a command with the lines that a page shows.

use std::sync::LazyLock;

use regex_lite::Regex;

/// Stands for omitted lines, or for omitted text within a line.
pub(super) const OMISSION: &str = "...";
/// The end of a line that asks a question.
pub(super) const QUESTION: &str = "[y/N]";
/// The start of a note that `swarmctl` omits if the daemon is slow, so a page need not show it.
const OPTIONAL_NOTE: &str = "Note: this shows only one node.";

/// The parts of a line that differ between runs, and their replacements. The order matters.
static VARYING: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let units = "ms|µs|s|m|h|d|seconds?|minutes?|hours?|days?|weeks?|months?|years?";
    [
        (r"\bSW[A-Z]+-[\w-]+".to_owned(), "TOKEN"),
        (r"\b\d{4}-\d\d-\d\d([T ][\d:.]+( ?(Z|UTC|[+-]\d\d:?\d\d))*)?".to_owned(), "TIME"),
        (r"\b\d\d:\d\d(:\d\d(\.\d+)?)?\b".to_owned(), "TIME"),
        (r"\b\d+\.\d+\.\d+\.\d+(:\d{5}\b)?".to_owned(), "ADDRESS"),
        (r"\bfd[0-9a-f]{2}:[0-9a-f:]+".to_owned(), "ADDRESS"),
        // The scheduler chooses among equal nodes by their random IDs.
        (r"\bmachine-\d".to_owned(), "MACHINE"),
        (r"\b\d+\.\d+\.\d+(-dev)?(\+\w+)?".to_owned(), "VERSION"),
        (r"(?i)(less than|about) an? (second|minute|hour)|just now".to_owned(), "0s"),
        (format!(r"\b(\d+(\.\d+)? ?({units}))+\b( ago)?"), "TIME"),
        (r"\b\d+(\.\d+)? ?([kKMGT]i?)?B\b".to_owned(), "SIZE"),
        (r"\b\d+\.\d+ ?%".to_owned(), "SHARE"),
        (r"\b([0-9a-z]{25,}|[0-9a-f]{8,})\b".to_owned(), "ID"),
        (r"\s+".to_owned(), " "),
    ]
    .map(|(pattern, text)| (Regex::new(&pattern).expect("the pattern is valid"), text))
    .into()
});

/// A short ID has twelve digits and lower-case letters. It may lack digits, like a word.
static SHORT_ID: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\b[0-9a-z]{12}\b").expect("the pattern is valid"));

fn normalize(line: &str, do_numbers_vary: bool) -> String {
    let line = VARYING.iter().fold(line.trim().to_owned(), |line, (pattern, text)| {
        pattern.replace_all(&line, *text).into_owned()
    });
    let line = SHORT_ID.replace_all(&line, "ID");
    line.chars().filter(|symbol| !(do_numbers_vary && symbol.is_ascii_digit())).collect()
}

/// Whether each shown line is in the output, and the output has no other line unless the page marks
/// an omission. The order does not count, because tasks start and report in parallel.
pub(super) fn matches(shown: &[String], output: &[String], do_numbers_vary: bool) -> bool {
    let normalize_all = |lines: &[String]| -> Vec<String> {
        let filled =
            lines.iter().filter(|line| !line.trim().is_empty() && !line.starts_with(OPTIONAL_NOTE));
        filled.map(|line| normalize(line, do_numbers_vary)).collect()
    };
    let mut shown = normalize_all(shown);
    // Complete lines come first, so that a line with an omission does not take their match.
    shown.sort_by_key(|line| line.contains(OMISSION));
    let mut remaining = normalize_all(output);
    for pattern in shown.iter().filter(|line| *line != OMISSION) {
        let Some(index) = remaining.iter().position(|line| line_matches(pattern, line)) else {
            return false;
        };
        remaining.remove(index);
    }
    remaining.is_empty() || shown.iter().any(|line| line == OMISSION)
}

/// Whether the output asks more questions than the page shows. An omission does not stand for a
/// question, because the reader has to answer it.
pub(super) fn hides_question(shown: &[String], output: &[String]) -> bool {
    let count = |lines: &[String]| lines.iter().filter(|line| line.ends_with(QUESTION)).count();
    count(output) > count(shown)
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((start, rest)) = pattern.split_once(OMISSION) else { return pattern == line };
    line.strip_prefix(start.trim_end()).is_some_and(|tail| {
        let mut suffixes = (0..=tail.len()).filter_map(|index| tail.get(index..));
        suffixes.any(|suffix| line_matches(rest.trim_start(), suffix))
    })
}

/// The lines that a terminal shows after this output, in which progress overwrites itself.
pub(super) fn render(output: &str) -> Vec<String> {
    let mut rows: Vec<Vec<char>> = vec![Vec::new()];
    let mut row = 0_usize;
    let mut column = 0;
    let mut symbols = output.chars();
    while let Some(symbol) = symbols.next() {
        match symbol {
            '\r' => column = 0,
            '\n' => row += 1,
            '\x1b' if symbols.next() == Some('[') => {
                let mut argument = String::new();
                let action = symbols.find(|next| {
                    argument.push(*next);
                    next.is_ascii_alphabetic()
                });
                argument.pop();
                match action {
                    Some('A' | 'F') => row = row.saturating_sub(argument.parse().unwrap_or(1)),
                    Some('K') => rows[row].truncate(if argument == "2" { 0 } else { column }),
                    Some('J') => {
                        rows[row].truncate(column);
                        rows.truncate(row + 1);
                    }
                    _ => {} // Colors, and the visibility of the cursor.
                }
            }
            _ if symbol.is_control() && symbol != '\t' => {}
            _ => {
                let width = rows[row].len().max(column + 1);
                rows[row].resize(width, ' ');
                rows[row][column] = symbol;
                column += 1;
            }
        }
        rows.resize(rows.len().max(row + 1), Vec::new());
    }
    let text: Vec<String> = rows.iter().map(String::from_iter).collect();
    text.join("\n").trim_end().lines().map(|line| line.trim_end().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_varying_parts_may_differ() {
        let lines = |text: &str| -> Vec<String> { text.lines().map(str::to_owned).collect() };
        for (shown, output, is_match) in [
            (
                "k3v0x9q2m1zp  web.1  machine-1  3 seconds ago",
                "abcdefghijkl web.1 machine-2 Less than a second ago",
                true,
            ),
            ("10.0.0.1:2377 1.5 MiB 12:00:01", "10.0.0.4:2377 980 kB 04:10:59", true),
            ("10.0.0.1:2377", "10.0.0.1:2376", false),
            ("web 3/3", "web 2/3", false),
            ("version 1", "version 2", false),
            ("a\nb", "b\na", true),
            ("a\na", "a", false),
            ("a", "a\nb", false),
            ("", "a", false),
            ("a", "a\nNote: this shows only one node. For the whole swarm", true),
            ("a\n...", "a\nb", true),
            ("a\n...", "b", false),
            ("a ... c\na b c", "a b c\na x y c", true),
            ("a ... c", "a b d", false),
        ] {
            assert_eq!(matches(&lines(shown), &lines(output), false), is_match, "{shown:?}");
        }
        assert!(matches(&lines("92 version 1"), &lines("95 version 1"), true));
    }

    #[test]
    fn omission_does_not_stand_for_a_question() {
        let lines = |text: &str| -> Vec<String> { text.lines().map(str::to_owned).collect() };
        let asked_once = "This will remove web. Continue? [y/N]\ny\nweb";
        let asked_twice = format!("{asked_once}\n{asked_once}");
        for (shown, output, is_hidden) in [
            ("...", "web", false),
            ("...", asked_once, true),
            ("This will remove ...\n...", asked_once, true),
            ("This will ... Continue? [y/N]\n...", asked_once, false),
            ("This will ... Continue? [y/N]\n...", &asked_twice, true),
        ] {
            assert!(matches(&lines(shown), &lines(output), false), "{shown:?}");
            assert_eq!(hides_question(&lines(shown), &lines(output)), is_hidden, "{shown:?}");
        }
    }

    #[test]
    fn progress_is_overwritten() {
        let output = "a\r\n0/2 tasks\r\n\x1b[1A\x1b[J\x1b[32m2/2\x1b[0m\r\n50 %\r\x1b[Kdone\r\n";
        assert_eq!(render(output), ["a", "2/2", "done"]);
    }
}
