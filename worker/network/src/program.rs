//! Runs a program of the host, with a time limit.

use std::io::{self, Read as _, Write as _};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// For a program that reads nothing from its standard input.
pub(crate) const NO_INPUT: &str = "";

/// Appended to the daemon's `PATH`, which may lack the programs for administrators.
const SYSTEM_DIRECTORIES: &str = "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A program that has exited.
pub(crate) struct Finished {
    name: String,
    pub(crate) status: ExitStatus,
    /// Its standard output and standard error, interleaved.
    output: String,
}

impl Finished {
    /// Returns the output, or an error with its first line if the program has failed.
    pub(crate) fn require_success(self) -> io::Result<String> {
        if self.status.success() {
            return Ok(self.output);
        }
        let message = self.output.lines().next().unwrap_or_default();
        let text = format!("{} failed ({}): {message}", self.name, self.status);
        Err(io::Error::other(text))
    }
}

fn search_path() -> String {
    match std::env::var("PATH") {
        Ok(path) if !path.is_empty() => format!("{path}:{SYSTEM_DIRECTORIES}"),
        _ => SYSTEM_DIRECTORIES.to_owned(),
    }
}

pub(crate) fn is_installed(name: &str) -> bool {
    std::env::split_paths(&search_path()).any(|directory| directory.join(name).exists())
}

/// Runs a program, and kills it after `limit`. `input` must fit into the buffer of a pipe.
pub(crate) fn run(
    name: &str,
    arguments: &[impl AsRef<std::ffi::OsStr>],
    input: &str,
    limit: Duration,
) -> io::Result<Finished> {
    let add_name = |error: io::Error| io::Error::new(error.kind(), format!("{name}: {error}"));
    let (reader, writer) = io::pipe()?;
    let mut child = Command::new(name)
        .args(arguments)
        .env("PATH", search_path())
        .env("LC_ALL", "C") // Callers parse the output, so it must not be translated.
        // Otherwise the program could notify systemd in the name of the daemon.
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .map_err(add_name)?;
    if let Some(mut stdin) = child.stdin.take() {
        // If the program has ended already, its status tells why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = read_to_end_before(reader, Instant::now() + limit);
    if output.is_err() {
        child.kill()?;
    }
    // A killed child must be reaped too, so this precedes the return of the error.
    let status = child.wait()?;
    let bytes = output.map_err(add_name)?;
    Ok(Finished {
        name: name.to_owned(),
        status,
        output: String::from_utf8_lossy(&bytes).into_owned(),
    })
}

fn read_to_end_before(mut reader: io::PipeReader, deadline: Instant) -> io::Result<Vec<u8>> {
    let mut output = Vec::new();
    let mut buffer = [0; 8192];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout = Timespec::try_from(remaining).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&reader, PollFlags::IN)], Some(&timeout)) {
            Ok(0) => return Err(io::ErrorKind::TimedOut.into()),
            Ok(_) => {}
            Err(Errno::INTR) => continue,
            Err(errno) => return Err(errno.into()),
        }
        match reader.read(&mut buffer)? {
            0 => return Ok(output),
            length => output.extend_from_slice(&buffer[..length]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_that_hangs_is_killed() {
        let hung = run("sleep", &["1000"], NO_INPUT, Duration::from_millis(10));
        assert_eq!(hung.err().unwrap().kind(), io::ErrorKind::TimedOut);
    }
}
