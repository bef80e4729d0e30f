//! Reads the output of restic, and notices when it no longer advances.

use std::time::Duration;

use runtime::{ExecEvent, ExecProcess};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};
use types::backup::Repository;

use super::Error;

const STALL_TIMEOUT: Duration = Duration::from_mins(10);
/// For work without any output, such as the verification of restored files.
const SILENCE_TIMEOUT: Duration = Duration::from_hours(24);
/// The time limit of a short command, for a server that does not respond at all.
const SHORT_TIMEOUT: Duration = Duration::from_mins(2);
/// A list of 100,000 snapshots fits into one line.
const LINE_BYTES_MAX: usize = 128 << 20;
const ERRORS_MAX: usize = 20;
/// restic repeats a failed request for a quarter of an hour, and prints this each time.
const RETRY_MESSAGE: &str = "returned error, retrying after";
/// ssh begins its long warning about a changed host key with this banner, and ends with this reason.
const SSH_BANNER: &str = "subprocess ssh: @@@@";
const SSH_WRONG_KEY: &str = "subprocess ssh: Host key verification failed.";
/// The heading of the other warning with that banner. ssh then continues without the key.
const SSH_OPEN_KEY: &str = "UNPROTECTED PRIVATE KEY FILE";
const SHORT_RETRIES_MAX: usize = 2;
/// restic has no exit code for full storage. These are the words of Linux, HTTP, MinIO and B2.
const FULL_MESSAGES: [&str; 6] = [
    "no space left",
    "quota exceeded",
    "insufficient storage",
    "storage full",
    "minimum free drive",
    "cap exceeded",
];
/// The ends of restic's errors about a file that was removed or replaced after it was listed.
const VANISHED_MESSAGES: [&str; 3] =
    ["no such file or directory", "not a directory", "changed type, refusing to archive"];

/// The exit codes of restic 0.17 and later.
const INCOMPLETE_CODE: i32 = 3;
const MISSING_CODE: i32 = 10;
pub(super) const LOCKED_CODE: i32 = 11;
const WRONG_PASSWORD_CODE: i32 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// For the first command of each operation, so that a wrong setting shows at once.
    Short,
    /// Lets restic repeat its requests, as long as it advances within ten minutes.
    Long,
    /// For commands that print nothing until their end.
    Silent,
}

impl Patience {
    /// The time until restic must print something new, if it has done that before.
    fn stall_timeout(self) -> Duration {
        if self == Self::Silent { SILENCE_TIMEOUT } else { STALL_TIMEOUT }
    }
}

#[derive(Debug, Default)]
pub(super) struct Output {
    /// `None` if restic had to be stopped.
    pub(super) code: Option<i32>,
    /// The last line of standard output that is no report of the progress.
    pub(super) last_line: String,
    /// The first messages on standard error, and the last one.
    pub(super) errors: Vec<String>,
    /// The number of errors about single files, and of those among them that have disappeared.
    file_errors: usize,
    vanished_files: usize,
    is_storage_full: bool,
}

impl Output {
    /// Counts a backup as a success if it only lacks files that no longer exist.
    pub(super) fn accept_vanished_files(&mut self) {
        if self.code == Some(INCOMPLETE_CODE)
            && self.file_errors > 0
            && self.file_errors == self.vanished_files
        {
            self.code = Some(0);
        }
    }

    /// Only the exit code 0 is a success.
    pub(super) fn checked(self, repository: &Repository) -> Result<Self, Error> {
        let ending = match self.code {
            Some(0) => return Ok(self),
            Some(MISSING_CODE) => return Err(Error::Missing(repository.location())),
            Some(LOCKED_CODE) => return Err(Error::Locked),
            Some(WRONG_PASSWORD_CODE) => return Err(Error::WrongKey(repository.location())),
            Some(code) => format!("restic has exited with {code}"),
            None if self.errors.is_empty() => "restic does not advance".to_owned(),
            None => format!("restic cannot use {}", repository.location()),
        };
        Err(self.failure(&ending, repository))
    }

    /// An error that continues `summary` with restic's messages.
    pub(super) fn failure(&self, summary: &str, repository: &Repository) -> Error {
        let mut text = [vec![summary], self.causes()].concat().join(": ");
        // An error of a server can repeat what it has received.
        let is_credential = |name: &str| {
            ["KEY", "PASSWORD", "SECRET", "TOKEN"].iter().any(|part| name.contains(part))
        };
        for (name, value) in repository
            .variable_pairs()
            .filter(|(name, value)| is_credential(name) && value.len() > 3)
        {
            text = text.replace(value, &format!("${name}"));
        }
        if self.is_storage_full { Error::Full(text) } else { Error::Failed(text) }
    }

    /// The first and the last message.
    fn causes(&self) -> Vec<&str> {
        let errors = || self.errors.iter().map(String::as_str);
        // ssh prints the reason last, but restic can exit before it has passed on all of a warning.
        let has_wrong_key = errors().any(|line| line.starts_with(SSH_BANNER))
            && !errors().any(|line| line.contains(SSH_OPEN_KEY));
        let of_ssh = if has_wrong_key {
            Some(SSH_WRONG_KEY)
        } else {
            errors().rfind(|line| line.starts_with("subprocess ssh: "))
        };
        let lines = of_ssh.or(errors().next()).into_iter().chain(errors().next_back());
        let mut causes: Vec<&str> = lines
            .map(|line| {
                let retry = line.split_once(RETRY_MESSAGE);
                retry.and_then(|(_, rest)| rest.split_once(": ")).map_or(line, |(_, cause)| cause)
            })
            .collect();
        causes.dedup();
        causes
    }

    fn add_error(&mut self, line: &str) {
        let json: Value = serde_json::from_str(line).unwrap_or_default();
        let message =
            json["error"]["message"].as_str().or(json["message"].as_str()).unwrap_or(line);
        // Later lines repeat the address, or give advice for a terminal.
        let Some(first_line) =
            message.lines().next().map(str::trim).filter(|text| !text.is_empty())
        else {
            return;
        };
        if json["message_type"] == "error" && json["item"].is_string() {
            self.file_errors += 1;
            self.vanished_files +=
                usize::from(VANISHED_MESSAGES.iter().any(|end| message.ends_with(end)));
        } else {
            let lowercase = message.to_lowercase();
            self.is_storage_full |= FULL_MESSAGES.iter().any(|words| lowercase.contains(words));
        }
        self.errors.truncate(ERRORS_MAX);
        self.errors.push(first_line.trim_start_matches("Fatal: ").to_owned());
    }
}

/// Reads until restic has exited or must be stopped. `on_progress` receives the restored bytes.
pub(super) async fn read(
    mut process: ExecProcess,
    patience: Patience,
    on_progress: &mut (dyn FnMut(u64) + Send),
) -> Output {
    let mut output = Output::default();
    let mut partial = [vec![], vec![]];
    let mut position = String::new();
    let mut deadline = Instant::now()
        + if patience == Patience::Short { SHORT_TIMEOUT } else { patience.stall_timeout() };
    while let Ok(Ok(event)) = timeout_at(deadline, process.next()).await {
        let [stdout, stderr] = &mut partial;
        match event {
            ExecEvent::Output(bytes) => {
                for line in complete_lines(stdout, &bytes) {
                    let status = Status::of(&line);
                    if status.position != position {
                        position = status.position;
                        deadline = Instant::now()
                            + if status.is_restored {
                                SILENCE_TIMEOUT
                            } else {
                                patience.stall_timeout()
                            };
                    }
                    match status.restored_bytes {
                        Some(bytes) => on_progress(bytes),
                        None => output.last_line = line,
                    }
                }
            }
            ExecEvent::Errors(bytes) => {
                complete_lines(stderr, &bytes).iter().for_each(|line| output.add_error(line))
            }
            ExecEvent::Exited(code) => return Output { code: Some(code), ..output },
            ExecEvent::InputWritten => {}
            ExecEvent::Disconnected => break,
        }
        let retries = output.errors.iter().filter(|line| line.contains(RETRY_MESSAGE)).count();
        let is_too_long = partial.iter().any(|line| line.len() > LINE_BYTES_MAX);
        if is_too_long || (patience == Patience::Short && retries >= SHORT_RETRIES_MAX) {
            break;
        }
    }
    output
}

/// Appends bytes to the `partial` line, and returns the lines that they complete.
fn complete_lines(partial: &mut Vec<u8>, bytes: &[u8]) -> Vec<String> {
    let mut lines = vec![];
    for part in bytes.split_inclusive(|byte| *byte == b'\n') {
        partial.extend_from_slice(part);
        if part.ends_with(b"\n") {
            lines.push(String::from_utf8_lossy(&std::mem::take(partial)).trim_end().to_owned());
        }
    }
    lines
}

/// The meaning of a line of standard output.
struct Status {
    /// The line without the elapsed time, which also changes while nothing advances.
    position: String,
    /// `None` unless the line is a report of the progress in JSON.
    restored_bytes: Option<u64>,
    is_restored: bool,
}

impl Status {
    fn of(line: &str) -> Self {
        let json: Value = if line.starts_with('{') {
            serde_json::from_str(line).unwrap_or_default()
        } else {
            Value::Null
        };
        if json["message_type"] != "status" {
            // Such as `[0:05] 10.00%  3 / 30 packs`.
            let position = line.split_once("] ").map_or(line, |(_time, rest)| rest).to_owned();
            return Self {
                position,
                restored_bytes: None,
                is_restored: !json["files_restored"].is_null(),
            };
        }
        let counts = ["bytes_done", "files_done", "bytes_restored", "files_restored"]
            .map(|name| json[name].as_u64());
        let restored_bytes = json["bytes_restored"].as_u64().unwrap_or(0);
        let is_restored = restored_bytes > 0 && json["total_bytes"] == restored_bytes;
        Self { position: format!("{counts:?}"), restored_bytes: Some(restored_bytes), is_restored }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_have_disappeared_are_accepted() {
        let gone = "lstat /volumes/a/b: no such file or directory";
        let unreadable = "read /volumes/a/quota exceeded: input/output error";
        let many = [gone; ERRORS_MAX];
        for (messages, expected) in
            [(vec![], 3), (many.to_vec(), 0), ([&many[..], &[unreadable, gone]].concat(), 3)]
        {
            let mut output = Output { code: Some(3), ..Output::default() };
            for message in messages {
                let error = serde_json::json!({"message": message});
                let line = serde_json::json!({"message_type": "error", "error": error, "item": ""});
                output.add_error(&line.to_string());
            }
            output.accept_vanished_files();
            assert_eq!((output.code, output.is_storage_full), (Some(expected), false));
        }
    }

    #[test]
    fn errors_name_their_cause() {
        let repository = Repository {
            address: "/backups".into(),
            name: "swarm".into(),
            ..Repository::default()
        };
        for (code, printed, expected) in [
            (None, "", "restic does not advance"),
            (
                None,
                "Stat(<config/>) returned error, retrying after 754ms: no bucket\n\
                 Stat(<config/>) returned error, retrying after 2.1s: no bucket",
                "restic cannot use /backups/swarm: no bucket",
            ),
            (
                Some(1),
                "subprocess ssh: hello\nsubprocess ssh: Permission denied\nFatal: no session",
                "restic has exited with 1: subprocess ssh: Permission denied: no session",
            ),
            (
                Some(1),
                "subprocess ssh: @@@@@@\nsubprocess ssh: @ WARNING\nFatal: no session",
                "restic has exited with 1: subprocess ssh: Host key verification failed.: no session",
            ),
            (
                Some(1),
                "subprocess ssh: @@@@@@\nsubprocess ssh: @ WARNING: UNPROTECTED PRIVATE KEY FILE! @\n\
                 subprocess ssh: Permission denied\nFatal: no session",
                "restic has exited with 1: subprocess ssh: Permission denied: no session",
            ),
            (
                Some(3),
                r#"{"error": {"message": "unreadable\nadvice"}}"#,
                "restic has exited with 3: unreadable",
            ),
            (Some(12), "wrong password", "the key does not open the repository /backups/swarm"),
        ] {
            let mut output = Output { code, ..Output::default() };
            printed.lines().for_each(|line| output.add_error(line));
            assert_eq!(output.checked(&repository).unwrap_err().to_string(), expected);
        }
    }
}
