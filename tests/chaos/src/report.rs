//! The report of a run: one HTML file that loads nothing and contains no script.

mod timeline;

pub use timeline::timeline_svg;

use crate::check::Violation;
use crate::history::{History, Outcome, Time};
use crate::repeat;

const STYLE: &str = "body{font:14px sans-serif;margin:2em}div{overflow-x:auto}\
    td{padding:1px 8px;vertical-align:top;white-space:pre-wrap}";

/// The verdict, the command that repeats the run, the timeline, and the faults and work.
pub fn html(history: &History, violations: &[Violation]) -> String {
    let verdict = if violations.is_empty() { "passed" } else { "failed" };
    let title = format!("Chaos run {} {verdict}", history.schedule.seed);
    let violation_rows = violations.iter().map(|violation| {
        let text = format!("{}: {}", violation.checker, violation.message);
        (violation.at, text)
    });
    let faults = history.faults.iter().map(|fault| (fault.span.start, fault.to_string()));
    let work = history.work.iter().map(|work| (work.span.start, work.to_string()));
    let skipped = history.skipped.iter().map(|reason| (Time::ZERO, format!("skipped: {reason}")));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>{title}</title>\
         <style>{STYLE}</style>\n<h1>{title}</h1><p>{summary}</p><pre>{command}</pre>\n{problems}\
         <h2>Timeline</h2><p>Point at a bar for its details.</p><div>{timeline}</div>\n\
         <h2>Steps</h2>{steps}</html>\n",
        summary = summary(history),
        command = escape(&repeat::command(&history.schedule)),
        problems = table(violation_rows),
        timeline = timeline_svg(history, violations),
        steps = table(skipped.chain(faults).chain(work)),
    )
}

/// The size of a run, and how busy its machine was.
pub fn summary(history: &History) -> String {
    let is_done = |outcome: &Outcome| *outcome == Outcome::Done;
    format!(
        "{seconds} s with {faults} faults, {work} operator steps and {containers} containers; \
         {done_calls} of {calls} calls to the store and {done_requests} of {requests} requests \
         succeeded. Load multiplied the timeouts of Raft by up to {factor}.",
        seconds = history.finished.as_secs(),
        faults = history.faults.len(),
        work = history.work.len(),
        containers = history.containers.len(),
        done_calls = history.operations.iter().filter(|call| is_done(&call.outcome)).count(),
        calls = history.operations.len(),
        done_requests = history.requests.iter().filter(|request| is_done(&request.outcome)).count(),
        requests = history.requests.len(),
        factor = history.timeout_factors.iter().map(|(_at, factor)| *factor).max().unwrap_or(1),
    )
}

fn table(rows: impl Iterator<Item = (Time, String)>) -> String {
    let mut sorted: Vec<_> = rows.collect();
    sorted.sort_by_key(|(at, _)| *at);
    let html_rows = sorted.iter().map(|(at, text)| {
        format!("<tr><td>{:.1}&nbsp;s</td><td>{}</td></tr>\n", at.as_secs_f64(), escape(text))
    });
    format!("<table>\n{}</table>\n", html_rows.collect::<String>())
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
            '\n' | '\'' | '\\' => escaped.push(character), // Harmless, but Rust would escape them.
            _ => escaped.extend(character.escape_debug()),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::{add_fault, add_work, healthy};
    use crate::schedule::{FaultKind, WorkKind};

    #[test]
    fn recorded_text_is_escaped_everywhere() {
        let text = || "<script>\"&\u{1b}\u{202e}".to_owned();
        let mut history = healthy();
        add_fault(&mut history, FaultKind::KillShim, 0, 1, 2).container = Some(text());
        add_work(&mut history, WorkKind::Prune, 0, 3, 4).outcome = Outcome::Failed(text());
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
        assert!(!page.contains("NaN")); // The timeline must not divide by the length of zero.
    }
}
