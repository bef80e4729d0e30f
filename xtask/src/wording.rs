//! Expressions that the project avoids, with the reason and a replacement.

use std::collections::HashMap;
use std::sync::LazyLock;

struct Wording {
    /// Words in lower case. `|` separates alternatives, and `*` matches the rest of a word.
    expressions: &'static [&'static str],
    reason: &'static str,
    /// What to write instead.
    instead: &'static str,
}

const WORDINGS: &[Wording] = &[
    Wording {
        expressions: &["nobody|somebody|everybody|whoever|whom"],
        reason: "a sentence names its subject",
        instead: "the caller, another user, all nodes or no one",
    },
    Wording {
        expressions: &["told", "fn tell|say|hear|ask|obey|heed", "fn tell_*|say_*|hear_*|ask_*"],
        reason: "components exchange messages",
        instead: "send, notify, report, receive, request or handle",
    },
    Wording {
        expressions: &[
            "struct|enum|trait|type told|place|lack|way|standing|known|who",
            "struct|enum|trait|type taken|wanted|saying|tell|ask",
        ],
        reason: "the name of a type describes its content",
        instead: "a noun, such as SentNotice or Attachment",
    },
    Wording {
        expressions: &[
            "is|are no ip|json|valid|directory|number|text|process|base64|option|packet",
        ],
        reason: "an error states what is valid",
        instead: "is not a valid",
    },
    Wording {
        expressions: &["managers' group", "hold|holds|held for dead|lost", "who lives"],
        reason: "Raft and failure detection have standard terms",
        instead: "Raft group, or considered dead",
    },
    Wording {
        expressions: &["in clear", "speak|speaks of", "as asked for"],
        reason: "readers search for the technical term",
        instead: "in plaintext, contains or as requested",
    },
    Wording {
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
type Expressions = HashMap<&'static str, Vec<(Vec<&'static str>, &'static Wording)>>;

static EXPRESSIONS: LazyLock<Expressions> = LazyLock::new(|| {
    let mut all = Expressions::new();
    for wording in WORDINGS {
        for expression in wording.expressions {
            let mut words = expression.split(' ');
            let first = words.next().unwrap_or_default();
            let rest: Vec<&str> = words.collect();
            for word in first.split('|') {
                all.entry(word).or_default().push((rest.clone(), wording));
            }
        }
    }
    all
});

/// Adds every expression to avoid in this file to `problems`.
pub(crate) fn check(name: &str, text: &str, problems: &mut Vec<String>) {
    let lower = text.to_lowercase();
    let words = words(&lower);
    for (index, word) in words.iter().enumerate() {
        for (rest, wording) in EXPRESSIONS.get(word.text).into_iter().flatten() {
            let following = &words[index + 1..];
            if following.len() >= rest.len() && following.iter().zip(rest).all(matches) {
                let expression: Vec<&str> =
                    words[index..=index + rest.len()].iter().map(|word| word.text).collect();
                problems.push(format!(
                    "{name}:{} contains \"{}\": {}; write: {}",
                    word.line,
                    expression.join(" "),
                    wording.reason,
                    wording.instead
                ));
            }
        }
    }
    for (index, line) in text.lines().enumerate() {
        if let Some(citation) = line.split([' ', '(']).find(|word| is_citation(word)) {
            problems
                .push(format!("{name}:{} cites {citation}: state the reason instead", index + 1));
        }
        let line = line.trim_start();
        let comment = line.strip_prefix("/// ").or(line.strip_prefix("//! "));
        if comment.is_some_and(|doc| VAGUE_STARTS.iter().any(|start| doc.starts_with(start))) {
            problems.push(format!(
                "{name}:{}: a doc comment starts with a noun phrase or a third-person verb",
                index + 1
            ));
        }
    }
}

/// Whether a word has the form `S<chapter>.<rule>`, and so cites a rule outside the repository.
fn is_citation(word: &str) -> bool {
    let number = word.trim_end_matches([',', '.', ':', ';', ')']);
    let parts = number.strip_prefix('S').and_then(|number| number.split_once('.'));
    parts.is_some_and(|(chapter, rule)| {
        [chapter, rule].map(str::parse::<u8>).iter().all(Result::is_ok)
    })
}

struct Word<'a> {
    text: &'a str,
    line: usize,
    /// Whether only spaces or the start of a comment line separate it from the previous word.
    is_adjacent: bool,
}

/// Splits a text into words. Quoted single words are omitted, because they can be names.
fn words(text: &str) -> Vec<Word<'_>> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '\'');
    let mut words = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let mut end = 0;
        for word in line.split(is_separator).filter(|word| !word.is_empty()) {
            let start = end + line[end..].find(word).unwrap_or(0);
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
fn matches((word, pattern): (&Word<'_>, &&str)) -> bool {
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
            (concat!("# S2", "5.04: see there"), &["1"]),
            ("SHA-1.2, S.3 and V1.25", &[]),
        ] {
            let mut problems = Vec::new();
            check("x", text, &mut problems);
            let found = problems.iter().filter_map(|problem| problem.split([':', ' ']).nth(1));
            assert_eq!(found.collect::<Vec<_>>(), reported_lines, "{problems:#?}");
        }
    }
}
