//! The report of a run: one HTML file that loads nothing and contains no script.

mod timeline;

pub use timeline::svg;

use crate::check::Violation;
use crate::history::{History, Outcome, Time};
use crate::repeat;

const STYLE: &str = "body{font:14px sans-serif;margin:2em}div{overflow-x:auto}\
    td{padding:1px 8px;vertical-align:top;white-space:pre-wrap}";

/// The verdict, the command that repeats the run, the timeline, and all steps.
pub fn html(history: &History, violations: &[Violation]) -> String {
    let verdict = if violations.is_empty() { "passed" } else { "failed" };
    let title = format!("Chaos run {} {verdict}", history.schedule.seed);
    let found = violations.iter().map(|violation| {
        let text = format!("{}: {}", violation.checker, violation.message);
        (violation.at, text)
    });
    let faults = history.faults.iter().map(|fault| (fault.span.start, fault.to_string()));
    let work = history.work.iter().map(|work| (work.span.start, work.to_string()));
    let skipped = history.skipped.iter().map(|reason| (Time::ZERO, format!("skipped: {reason}")));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>\
         <style>{STYLE}</style>\n<h1>{title}</h1><p>{}</p><pre>{}</pre>\n{}\
         <h2>Timeline</h2><p>Point at a bar for its details.</p><div>{}</div>\n\
         <h2>Steps</h2>{}</html>\n",
        totals(history),
        escape(&repeat::command(&history.schedule)),
        table(found),
        svg(history, violations),
        table(skipped.chain(faults).chain(work)),
    )
}

/// The size of a run, and how busy its machine was.
pub fn totals(history: &History) -> String {
    let calls = history.operations.iter().filter(|operation| operation.outcome == Outcome::Done);
    let requests = history.requests.iter().filter(|request| request.outcome == Outcome::Done);
    let factors = history.timeout_factors.iter().map(|(_, factor)| *factor);
    format!(
        "{} s with {} faults, {} operator steps and {} containers; {} of {} calls to the store and \
         {} of {} requests succeeded. Load multiplied the timeouts of Raft by up to {}.",
        history.finished.as_secs(),
        history.faults.len(),
        history.work.len(),
        history.containers.len(),
        calls.count(),
        history.operations.len(),
        requests.count(),
        history.requests.len(),
        factors.max().unwrap_or(1),
    )
}

fn table(rows: impl Iterator<Item = (Time, String)>) -> String {
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_key(|(at, _)| *at);
    let rows = rows.iter().map(|(at, text)| {
        let at = at.as_secs_f64();
        let text = escape(text);
        format!("<tr><td>{at:.1}&nbsp;s</td><td>{text}</td></tr>\n")
    });
    format!("<table>\n{}</table>\n", rows.collect::<Vec<_>>().concat())
}

/// Makes recorded text safe in HTML and XML. Unprintable characters become Rust escapes: XML
/// forbids control characters, and bidirectional overrides could disguise a message.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\n' | '\'' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{fault, healthy, work};
    use crate::schedule::{FaultKind, WorkKind};

    #[test]
    fn recorded_text_is_escaped_everywhere() {
        let text = || "<script>\"&\u{1b}\u{202e}".to_owned();
        let mut history = healthy();
        fault(&mut history, FaultKind::KillShim, 0, 1, 2).container = Some(text());
        work(&mut history, WorkKind::Prune, 0, 3, 4).outcome = Outcome::Failed(text());
        history.skipped.push(text());
        history.containers[0].name = text();
        history.operations[0].outcome = Outcome::Unknown(text());
        history.requests[0].outcome = Outcome::Failed(text());
        let violation = Violation { checker: "store", at: Time::ZERO, message: text() };
        let page = html(&history, &[violation]);
        assert!(!page.contains("<script") && !page.contains(['\u{1b}', '\u{202e}']));
        // Seven texts, of which fault, work and violation are both in a table and in the timeline.
        let escaped = r"&lt;script&gt;&quot;&amp;\u{1b}\u{202e}";
        assert_eq!(page.matches(escaped).count(), 10);
    }

    #[test]
    fn report_has_verdict_and_command_also_without_events() {
        let page = html(&History::default(), &[]);
        assert!(page.contains("<h1>Chaos run 0 passed</h1>"));
        assert!(page.contains("<pre>cargo xtask chaos --seed 0 "));
        assert!(!page.contains("NaN"));
    }
}
