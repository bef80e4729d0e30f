//! Finds avoided expressions, citations of outside rules, and doc comments with a vague start.

use std::collections::HashMap;
use std::sync::LazyLock;

struct Rule {
    /// Words in lower case: `fn say_*|ask`. `|` separates alternatives. Except in the first word,
    /// `*` matches any ending.
    expressions: &'static [&'static str],
    reason: &'static str,
    /// What to write instead.
    instead: &'static str,
}

const RULES: &[Rule] = &[
    Rule {
        expressions: &["nobody|somebody|everybody|whoever|whom"],
        reason: "a sentence names its subject",
        instead: "the caller, another user, all nodes or no one",
    },
    Rule {
        expressions: &["told", "fn tell|say|hear|ask|obey|heed", "fn tell_*|say_*|hear_*|ask_*"],
        reason: "components exchange messages",
        instead: "send, notify, report, receive, request or handle",
    },
    Rule {
        expressions: &[
            "struct|enum|trait|type told|place|lack|way|standing|known|who",
            "struct|enum|trait|type taken|wanted|saying|tell|ask",
        ],
        reason: "the name of a type describes its content",
        instead: "a noun, such as SentNotice or Attachment",
    },
    Rule {
        expressions: &[
            "is|are no ip|json|valid|directory|number|text|process|base64|option|packet",
        ],
        reason: "an error states what is valid",
        instead: "is not a valid",
    },
    Rule {
        expressions: &["managers' group", "hold|holds|held for dead|lost", "who lives"],
        reason: "Raft and failure detection have standard terms",
        instead: "Raft group, or considered dead",
    },
    Rule {
        expressions: &["in clear", "speak|speaks of", "as asked for"],
        reason: "readers search for the technical term",
        instead: "in plaintext, contains or as requested",
    },
    Rule {
        expressions: &[
            "anew|lest|heed|fares|amiss",
            "for want of",
            "any more",
            "but for",
            "for ever",
            "goes on",
            "broke|broken|breaks off",
            "take|takes|taken|took up",
            "what come|comes|came|become|becomes|became of",
        ],
        reason: "technical documentation uses common words",
        instead: "again, no longer, except, forever, continues, interrupted, start or result",
    },
];

/// Starts of doc comments that do not describe the item.
const VAGUE_STARTS: [&str; 5] = ["What ", "Who ", "Whom ", "Whose ", "Whoever "];

/// For each first word of an expression: the words that must follow it, and the violated rule.
type Expressions = HashMap<&'static str, Vec<(Vec<&'static str>, &'static Rule)>>;

static EXPRESSIONS: LazyLock<Expressions> = LazyLock::new(|| {
    let mut by_first_word = Expressions::new();
    for rule in RULES {
        for expression in rule.expressions {
            let mut words = expression.split(' ');
            let first = words.next().unwrap_or_default();
            let rest: Vec<&str> = words.collect();
            for word in first.split('|') {
                by_first_word.entry(word).or_default().push((rest.clone(), rule));
            }
        }
    }
    by_first_word
});

pub(crate) fn check(path: &str, text: &str, problems: &mut Vec<String>) {
    check_expressions(path, text, problems);
    check_lines(path, text, problems);
}

fn check_expressions(path: &str, text: &str, problems: &mut Vec<String>) {
    let lower = text.to_lowercase();
    let words = split_words(&lower);
    for (index, word) in words.iter().enumerate() {
        for (rest, rule) in EXPRESSIONS.get(word.text).into_iter().flatten() {
            let Some(following) = words.get(index + 1..index + 1 + rest.len()) else { continue };
            if following.iter().zip(rest).all(|(next, pattern)| continues(next, pattern)) {
                let expression: Vec<&str> =
                    words[index..=index + rest.len()].iter().map(|word| word.text).collect();
                problems.push(format!(
                    "{path}:{} contains \"{}\": {}; write: {}",
                    word.line,
                    expression.join(" "),
                    rule.reason,
                    rule.instead
                ));
            }
        }
    }
}

/// Finds citations and vague starts of doc comments.
fn check_lines(path: &str, text: &str, problems: &mut Vec<String>) {
    for (index, line) in text.lines().enumerate() {
        if let Some(citation) = line.split([' ', '(']).find(|word| is_citation(word)) {
            problems
                .push(format!("{path}:{} cites {citation}: state the reason instead", index + 1));
        }
        let line = line.trim_start();
        let comment = line.strip_prefix("/// ").or(line.strip_prefix("//! "));
        if comment.is_some_and(|doc| VAGUE_STARTS.iter().any(|start| doc.starts_with(start))) {
            problems.push(format!(
                "{path}:{}: a doc comment starts with a noun phrase or a third-person verb",
                index + 1
            ));
        }
    }
}

/// Whether a word has the form `S<chapter>.<rule>`, and so cites a rule outside the repository.
fn is_citation(word: &str) -> bool {
    let citation = word.trim_end_matches([',', '.', ':', ';', ')']);
    let parts = citation.strip_prefix('S').and_then(|numbers| numbers.split_once('.'));
    let is_number = |text: &str| text.parse::<u8>().is_ok();
    parts.is_some_and(|(chapter, rule)| is_number(chapter) && is_number(rule))
}

struct Word<'a> {
    text: &'a str,
    line: usize,
    /// Whether only spaces or the start of a comment line separate it from the previous word.
    is_adjacent: bool,
}

/// Splits a text into words. One between quotes or colons is omitted, because it can be a name.
fn split_words(text: &str) -> Vec<Word<'_>> {
    let is_separator = |symbol: char| !symbol.is_ascii_alphanumeric() && !"_'".contains(symbol);
    let mut words = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let mut end = 0;
        for word in line.split(is_separator).filter(|word| !word.is_empty()) {
            let start = end + line[end..].find(word).expect("the word is part of the line");
            let between = line[end..start].trim();
            end = start + word.len();
            let is_name =
                line[..start].ends_with(['"', ':']) && line[end..].starts_with(['"', ':']);
            if !is_name {
                words.push(Word {
                    text: word,
                    line: index + 1,
                    is_adjacent: matches!(between, "" | "//" | "///" | "//!"),
                });
            }
        }
    }
    words
}

/// Whether a word continues an expression: it is adjacent and fits an alternative of the pattern.
fn continues(word: &Word<'_>, pattern: &str) -> bool {
    word.is_adjacent
        && pattern.split('|').any(|choice| match choice.strip_suffix('*') {
            Some(start) => word.text.starts_with(start),
            None => word.text == choice,
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_are_reported_with_their_line() {
        for (text, reported_lines) in [
            ("// It goes\n// on.", &["1"][..]),
            ("/// What it does.\nfn tell_all() {}", &["2", "1"]),
            ("user: \"nobody\",", &[]),
            ("goes(); on();", &[]),
            // `concat!` keeps a search for citations from finding this one.
            (concat!("# S2", "5.04: see there"), &["1"]),
            ("SHA-1.2, S.3 and V1.25", &[]),
        ] {
            let mut problems = Vec::new();
            check("x", text, &mut problems);
            // Each problem starts with "x:LINE".
            let found = problems.iter().filter_map(|problem| problem.split([':', ' ']).nth(1));
            assert_eq!(found.collect::<Vec<_>>(), reported_lines, "{problems:#?}");
        }
    }
}
