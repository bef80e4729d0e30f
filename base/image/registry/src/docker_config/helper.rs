//! Programs named `docker-credential-*`, which keep credentials outside of files. They find
//! an entry by its key, which is the name or URL of a registry.

use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use zeroize::Zeroizing;

use super::ConfigError;
use crate::Credentials;

/// Time limit for a helper. It is long, because the user may have to unlock a keychain.
const TIMEOUT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// A helper program, and the directories to find it in, in the format of `PATH`.
pub(super) struct Helper<'a> {
    program: String,
    search_path: &'a OsStr,
}

/// The output of the command `get`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry {
    #[serde(default)]
    username: String,
    #[serde(default)]
    secret: String,
}

impl<'a> Helper<'a> {
    pub(super) fn new(name: &str, search_path: &'a OsStr) -> Self {
        Self { program: format!("docker-credential-{name}"), search_path }
    }

    pub(super) fn get(&self, key: &str) -> Result<Option<Credentials>, ConfigError> {
        let output = match self.run("get", key)? {
            Ok(output) => output,
            // The protocol of helpers has no other sign for a missing entry than this text.
            Err(reason) if reason.contains("credentials not found") => return Ok(None),
            Err(reason) => return Err(self.error(reason)),
        };
        let entry: Entry = serde_json::from_slice(&output)
            .map_err(|_| self.error("it sent no valid credentials".to_owned()))?;
        if entry.username == TOKEN_USER && !entry.secret.is_empty() {
            let token = entry.secret;
            return Ok(Some(Credentials::IdentityToken { username: String::new(), token }));
        }
        Ok(Credentials::password(entry.username, entry.secret))
    }

    pub(super) fn store(&self, key: &str, credentials: &Credentials) -> Result<(), ConfigError> {
        let (username, secret) = match credentials {
            Credentials::Password { username, password } => (username.as_str(), password),
            Credentials::IdentityToken { token, .. } => (TOKEN_USER, token),
            Credentials::RegistryToken(_) => {
                return Err(self.error("it cannot store registry tokens".to_owned()));
            }
        };
        let entry = json!({"ServerURL": key, "Username": username, "Secret": secret});
        let input = Zeroizing::new(entry.to_string());
        self.run("store", &input)?.map(drop).map_err(|reason| self.error(reason))
    }

    /// Erases the entry. Like Docker, also erases it under the URL keys that older Dockers wrote.
    pub(super) fn erase(&self, key: &str) -> Result<(), ConfigError> {
        self.run("erase", key)?.map_err(|reason| self.error(reason))?;
        if !key.contains("://") {
            for scheme in ["http", "https"] {
                // The helper must run, but may report that there was no such key.
                let _reported = self.run("erase", &format!("{scheme}://{key}"))?;
            }
        }
        Ok(())
    }

    /// Runs the program, and returns its output. The outer error means that it could not run or
    /// finish. The inner error is the message of a failure, which helpers print on standard output.
    fn run(
        &self,
        verb: &str,
        input: &str,
    ) -> Result<Result<Zeroizing<Vec<u8>>, String>, ConfigError> {
        let failed = |error: io::Error| {
            self.error(match error.kind() {
                ErrorKind::NotFound => "the program is not installed".to_owned(),
                ErrorKind::TimedOut => format!("no response within {} s", TIMEOUT.as_secs()),
                _ => error.to_string(),
            })
        };
        let program = self.find_program().map_err(failed)?;
        let mut child = Command::new(program)
            .arg(verb)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(failed)?;
        let result = exchange(&mut child, input);
        if result.is_err() {
            // The child may have ended already, and the first error is the relevant one.
            let _ = child.kill();
            let _ = child.wait();
        }
        let (status, output) = result.map_err(failed)?;
        if status.success() {
            return Ok(Ok(output));
        }
        let printable_output = oci::explanation(&output);
        Ok(Err(if printable_output.is_empty() { status.to_string() } else { printable_output }))
    }

    fn find_program(&self) -> io::Result<PathBuf> {
        let dirs = std::env::split_paths(self.search_path);
        let mut candidates = dirs.map(|dir| dir.join(&self.program));
        candidates.find(|file| file.is_file()).ok_or(ErrorKind::NotFound.into())
    }

    fn error(&self, reason: String) -> ConfigError {
        ConfigError::Helper { program: self.program.clone(), reason }
    }
}

/// Writes the input, and reads the output until the program ends.
fn exchange(child: &mut Child, input: &str) -> io::Result<(ExitStatus, Zeroizing<Vec<u8>>)> {
    let (Some(mut stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
        return Err(io::Error::other("no pipes"));
    };
    // A program that ignores its input may have exited already, which breaks the pipe.
    if let Err(error) = stdin.write_all(input.as_bytes())
        && error.kind() != ErrorKind::BrokenPipe
    {
        return Err(error);
    }
    drop(stdin);
    // A read has no timeout, so a thread performs it. The thread ends when the pipe closes.
    let (sender, receiver) = sync_channel(1);
    thread::spawn(move || {
        let mut output = Zeroizing::new(Vec::new());
        let result = stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output);
        // The receiver is gone after a timeout.
        let _ = sender.send(result.map(|_| output));
    });
    let output =
        receiver.recv_timeout(TIMEOUT).map_err(|_| io::Error::from(ErrorKind::TimedOut))??;
    Ok((child.wait()?, output))
}
