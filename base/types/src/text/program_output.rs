//! The output of a user's program inside of an error, as in `exit code 1: no database`.
//!
//! Such output can contain passwords and links. Those who may read logs see it, but notifications,
//! the daemon's log and bug reports omit it. Nodes send it in this form, at the end
//! of their errors.

const HEADING: &str = "exit code ";

/// The failure of a program, followed by its output if it has any.
#[must_use]
pub fn failure(exit_code: i32, output: &str) -> String {
    match output.trim() {
        "" => format!("{HEADING}{exit_code}"),
        output => format!("{HEADING}{exit_code}: {output}"),
    }
}

/// A text up to the output of its first [`failure`]. The end of that output is not marked, so all
/// that follows is dropped too.
#[must_use]
pub fn without(text: &str) -> &str {
    let output_start = text.match_indices(HEADING).find_map(|(index, _)| {
        let code = &text[index + HEADING.len()..];
        let rest = code.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '-');
        rest.starts_with(':').then(|| text.len() - rest.len())
    });
    &text[..output_start.unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_removed_and_the_exit_code_stays() {
        for (code, output) in [(1, ""), (1, "password"), (-1, "a\nb"), (7, "exit code 2: password")]
        {
            let error = format!("web.1 failed its health check: {}", failure(code, output));
            assert_eq!(without(&error), format!("web.1 failed its health check: exit code {code}"));
        }
        assert_eq!(without("exit code 1, then exit code 2: x"), "exit code 1, then exit code 2");
        assert_eq!(without("exited with code 1: no such file"), "exited with code 1: no such file");
    }
}
