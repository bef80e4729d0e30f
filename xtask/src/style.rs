//! Rejects habits that make code short but hard to read, and that clippy does not know.

/// Methods that continue a chain on an iterator, an `Option` or a `Result`.
const CHAIN_METHODS: &[&str] = &[
    "and_then",
    "chain",
    "collect",
    "filter",
    "filter_map",
    "find",
    "flat_map",
    "flatten",
    "map",
    "map_err",
    "ok",
    "ok_or",
    "ok_or_else",
    "unwrap",
    "unwrap_or",
    "unwrap_or_default",
    "unwrap_or_else",
];

/// Starts of expressions that cannot begin a chain, and so need a name of their own.
const UNCHAINABLE_STARTS: [&str; 4] = ["if ", "match ", "&", "tokio::select!"];

/// How the parameter `it` appears in the head of a closure.
const UNNAMED_PARAMETERS: [&str; 7] = ["|it|", "|&it|", "|it,", "|it:", ", it|", "|(it,", ", it)|"];

/// Checks a Rust file that rustfmt has formatted.
pub(crate) fn check(path: &str, text: &str, errors: &mut Vec<String>) {
    let lines: Vec<&str> = text.lines().collect();
    for (index, line) in lines.iter().enumerate() {
        let mut reject = |advice: &str| errors.push(format!("{path}:{}: {advice}", index + 1));
        if binds_tuple_of_values(&lines[index..]) {
            reject("bind each of these names with its own `let`");
        }
        if continues_chain(line, &lines[..index]) {
            reject("this continues the chain above: write one chain, or use another name");
        }
        if UNNAMED_PARAMETERS.iter().any(|head| line.contains(head)) {
            reject("name the parameter `it` after its content");
        }
    }
}

/// Whether the statement that begins in the first line is like `let (a, b) = (x, y);`.
fn binds_tuple_of_values(lines: &[&str]) -> bool {
    if !lines[0].trim_start().starts_with("let (") {
        return false;
    }
    let length = lines.iter().position(|line| line.ends_with(';')).map_or(1, |last| last + 1);
    let statement: String = lines[..length].iter().map(|line| line.trim()).collect();
    let value = after_parentheses(&statement["let ".len()..])
        .and_then(|rest| rest.strip_prefix(" ="))
        .map(str::trim_start);
    // The value is a single pair of parentheses if only the semicolon follows them.
    value.and_then(after_parentheses) == Some(";")
}

/// The text after the leading parentheses: ` = c` for `(a, (b)) = c`.
fn after_parentheses(text: &str) -> Option<&str> {
    let mut depth = 1;
    let inside = text.strip_prefix('(')?;
    for (index, character) in inside.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 1 => return Some(&inside[index + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Whether `line` is like `let x = x.map(…)`, and the statement directly above it binds `x` too.
fn continues_chain(line: &str, above: &[&str]) -> bool {
    let Some((name, value)) = binding(line) else { return false };
    let call = value.strip_prefix(name).and_then(|rest| rest.strip_prefix('.'));
    let method = call.and_then(|call| call.split(['(', ':']).next());
    if !method.is_some_and(|method| CHAIN_METHODS.contains(&method)) {
        return false;
    }
    // The further lines of a statement are indented, or close one of its brackets.
    let is_further_line = |other: &str| {
        indentation(other) > indentation(line)
            || other.trim_start().starts_with(['}', ')', ']', '.'])
    };
    let previous = above.iter().copied().rfind(|other| !is_further_line(other));
    let Some((previous_name, previous_value)) = previous.and_then(binding) else { return false };
    previous_name == name
        && !UNCHAINABLE_STARTS.iter().any(|start| previous_value.starts_with(start))
}

/// The name and the start of the value in a line `let NAME = VALUE`.
fn binding(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_start().strip_prefix("let ")?.split_once(" =")?;
    Some((name.trim_start_matches("mut "), value.trim_start()))
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn habits_are_rejected_and_similar_code_is_not() {
        for (text, is_rejected) in [
            ("let (a, b) = (x, f(y));", true),
            ("let (a, b) =\n    (x, y);", true),
            ("let (a, b) = pair();", false),
            ("let (a, b) = (0..9).partition(is_even);", false),
            ("let (Some(a), Some(b)) = (x, y) else { return };", false),
            ("let all = f();\nlet all = all.map(g);", true),
            ("let all = f(|| {\n    g()\n});\nlet mut all = all.collect::<Vec<_>>();", true),
            ("let all = f();\nlet all = all.trim();", false),
            ("let all = f();\nlet names = all.map(g);", false),
            ("let all = f();\ncheck(&all);\nlet all = all.map(g);", false),
            ("let all = match f() {\n    _ => g(),\n};\nlet all = all.map(g);", false),
            ("all.map(|it| it.name)", true),
            ("all.map(|(_, it)| it.name)", true),
            ("all.map(|item| item.name)", false),
        ] {
            let mut errors = vec![];
            check("a.rs", text, &mut errors);
            assert_eq!(errors.len(), usize::from(is_rejected), "{text}");
        }
    }
}
