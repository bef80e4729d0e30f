//! Reads what lego prints. Version 4 writes its log as text, and version 5 as JSON.

use serde_json::Value;

/// The major version in the output of `lego --version`. A build from source may have none.
pub(super) fn major_version(output: &str) -> Option<u32> {
    let (_, version) = output.split_once("lego version ")?;
    version.trim_start_matches('v').split('.').next()?.parse().ok()
}

/// The output of lego after the last report of its progress, in one line without the time.
pub(super) fn last_message(output: &str) -> String {
    let is_time = |word: &&str| {
        word.contains(['/', ':'])
            && word.bytes().all(|byte| byte.is_ascii_digit() || b"/:".contains(&byte))
    };
    let as_text = |line: &str| record_as_text(line).unwrap_or_else(|| line.to_owned());
    let lines: Vec<String> = output.trim_end().lines().map(as_text).collect();
    let is_progress = |line: &String| line.contains(" [INFO] ") || line.contains(" [WARN] ");
    // A program that was killed ends with such a report.
    let last = lines.len().saturating_sub(1);
    let start = lines.iter().rposition(is_progress).map_or(0, |found| last.min(found + 1));
    let words = lines[start..].iter().flat_map(|line| line.split_whitespace().skip_while(is_time));
    words.collect::<Vec<_>>().join(" ")
}

/// Gives a record of Go's `slog.JSONHandler` the form of a line of version 4. That removes its
/// escapes, with which a credential would not be recognized and hidden.
fn record_as_text(line: &str) -> Option<String> {
    let record: Value = serde_json::from_str(line).ok()?;
    let level = record["level"].as_str()?;
    let parts = [Some(record["msg"].as_str()?), record["error"].as_str()];
    let text = parts.into_iter().flatten().collect::<Vec<_>>().join(": ");
    Some(if level == "ERROR" { text } else { format!(" [{level}] {text}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_is_what_follows_the_progress() {
        for (output, expected) in [
            ("", ""),
            ("2027/01/04 01:32:25 unrecognized DNS provider: x\n", "unrecognized DNS provider: x"),
            (
                "2027/01/04 01:32:25 [WARN] [a.test] acme: cleaning up failed\n\
                 2027/01/04 01:32:25 [INFO] Deactivating auth\n\
                 2027/01/04 01:32:25 Could not obtain certificates:\n\terror: one\n[a.test] two\n",
                "Could not obtain certificates: error: one [a.test] two",
            ),
            (
                concat!(
                    r#"{"time":"2027-01-04T01:32:25Z","level":"WARN","msg":"Cleaning up failed."}"#,
                    "\n",
                    r#"{"level":"ERROR","msg":"Error","error":"obtain: \"a\\b\"\n\tis wrong"}"#,
                ),
                r#"Error: obtain: "a\b" is wrong"#,
            ),
            ("{\"level\":\"INFO\",\"msg\":\"a\"}\n{\"level\":\"INFO\",\"msg\":\"b\"}", "[INFO] b"),
            ("2027/01/04 01:32:25 Failed:\n{\"msg\":\"no zone\"}", r#"Failed: {"msg":"no zone"}"#),
            ("2027/01/04 01:32:25 [INFO] a\n2027/01/04 01:32:26 [INFO] b\n", "[INFO] b"),
        ] {
            assert_eq!(last_message(output), expected);
        }
    }

    #[test]
    fn version_is_read_from_releases_and_builds_from_source() {
        for (output, expected) in [
            ("lego version 4.35.2 linux/amd64\n", Some(4)),
            ("lego version 5.6.0 linux/arm64\n", Some(5)),
            ("starting\nlego version v5.3.1+dev-detach linux/amd64\n", Some(5)),
            ("lego version dev linux/amd64\n", None),
            ("", None),
        ] {
            assert_eq!(major_version(output), expected, "{output}");
        }
    }
}
