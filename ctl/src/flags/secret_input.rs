//! Input of tokens and keys from files, standard input or a terminal without echo. These are safer
//! than command-line arguments, which other processes can read.

use std::io::{IsTerminal as _, Read as _};
use std::path::Path;

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

use types::text_file::without_mark;
use zeroize::Zeroizing;

use crate::error::Error;
use crate::output;

/// Maximum input size in bytes. Tokens and keys are a single short line.
const LEN_MAX: u64 = 4096;
/// Maximum size of a password in bytes. Some registries use key files as passwords.
const PASSWORD_LEN_MAX: u64 = 64 << 10;
/// Size limits for the passphrase or key file of a backup, in bytes.
const BACKUP_KEY_LEN_MIN: usize = 8;
const BACKUP_KEY_LEN_MAX: u64 = 64 << 10;
/// The character that Ctrl-C sends.
const INTERRUPT: char = '\x03';

/// Reads a token or key from the flag `--INPUT_NAME` or its `-file` variant; `-` is standard input.
pub(crate) fn secret(
    input_name: &str,
    value: Option<String>,
    file: Option<&Path>,
) -> Result<String, Error> {
    match (value, file) {
        (Some(value), _) if value != "-" => Ok(value),
        (Some(_), _) => standard_input(input_name),
        (None, Some(path)) if path == Path::new("-") => standard_input(input_name),
        (None, Some(path)) => {
            let file = std::fs::File::open(path);
            let read = file.and_then(read_bounded);
            let text = read.map_err(|source| Error::File { path: path.to_owned(), source })?;
            single_word(input_name, &text)
        }
        (None, None) => Err(Error::Usage(format!(
            "a {input_name} is required: use --{input_name} TEXT, --{input_name} - or --{input_name}-file FILE"
        ))),
    }
}

/// Reads a password from standard input. It can contain spaces and line breaks, such as a key file
/// in JSON.
pub(crate) fn password_from_stdin() -> Result<String, Error> {
    let mut text = String::new();
    let read = std::io::stdin().take(PASSWORD_LEN_MAX).read_to_string(&mut text);
    read.map_err(|error| unreadable("password", &error))?;
    let password = text.strip_suffix('\n').unwrap_or(&text);
    let password = password.strip_suffix('\r').unwrap_or(password);
    if password.is_empty() {
        return Err(Error::Usage("the password is empty".to_owned()));
    }
    Ok(password.to_owned())
}

/// The purpose for which the key of a backup is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyUse {
    /// The key must have a minimum length, and a terminal prompts for it twice.
    Encrypt,
    Decrypt,
}

/// Reads the key of a backup: a passphrase or random data from a file, or a passphrase from a
/// terminal. Line breaks at the end of a file do not count.
pub(crate) fn backup_key(
    file: Option<&Path>,
    purpose: KeyUse,
) -> Result<Zeroizing<Vec<u8>>, Error> {
    let encrypts = purpose == KeyUse::Encrypt;
    let mut key = Zeroizing::new(Vec::new());
    match file {
        Some(path) if path == Path::new("-") => {
            let read = std::io::stdin().take(BACKUP_KEY_LEN_MAX).read_to_end(&mut key);
            read.map_err(|error| unreadable("passphrase", &error))?;
        }
        Some(path) => {
            let file = std::fs::File::open(path);
            let read = file.and_then(|file| file.take(BACKUP_KEY_LEN_MAX).read_to_end(&mut key));
            read.map_err(|source| Error::File { path: path.to_owned(), source })?;
        }
        None if !std::io::stdin().is_terminal() => {
            let problem = "cannot prompt for the passphrase: use --key-file FILE";
            return Err(Error::Usage(problem.to_owned()));
        }
        None => {
            key.extend(prompt("passphrase")?.into_bytes());
            if encrypts && *key != prompt("passphrase again")?.into_bytes() {
                return Err(Error::Usage("the passphrases differ".to_owned()));
            }
        }
    }
    while key.last().is_some_and(|byte| matches!(byte, b'\r' | b'\n')) {
        key.pop();
    }
    if key.is_empty() || (encrypts && key.len() < BACKUP_KEY_LEN_MIN) {
        return Err(Error::Usage(format!(
            "the passphrase has {} characters: use at least {BACKUP_KEY_LEN_MIN}",
            key.len()
        )));
    }
    Ok(key)
}

/// Reads a password from a terminal without echo.
pub(crate) fn password() -> Result<String, Error> {
    if !std::io::stdin().is_terminal() {
        let problem = "cannot prompt for the password: use --password-stdin";
        return Err(Error::Usage(problem.to_owned()));
    }
    let line = prompt("password")?;
    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        return Err(Error::Usage("the password is empty".to_owned()));
    }
    Ok(password.to_owned())
}

/// Reads a token or key from a terminal without echo, or from standard input.
pub(crate) fn hidden(input_name: &str) -> Result<String, Error> {
    if !std::io::stdin().is_terminal() {
        return standard_input(input_name);
    }
    single_word(input_name, &prompt(input_name)?)
}

/// Prompts for a line and reads it without echo.
pub(crate) fn prompt(input_name: &str) -> Result<String, Error> {
    let failed = |error| unreadable(input_name, &error);
    let mut input = std::io::stdin();
    output::prompt(format!("Enter {input_name}: "));
    let no_echo = NoEcho::new().map_err(failed)?;
    // A terminal returns one line at a time.
    let mut line = vec![0; usize::try_from(LEN_MAX).expect("it fits")];
    let read = input.read(&mut line);
    drop(no_echo);
    // The user's line break was not echoed.
    output::note("");
    line.truncate(read.map_err(failed)?);
    let line = String::from_utf8_lossy(&line).into_owned();
    if line.contains(INTERRUPT) {
        return Err(Error::Interrupted("canceled".to_owned()));
    }
    Ok(line)
}

fn unreadable(input_name: &str, error: &std::io::Error) -> Error {
    Error::Failed(format!("failed to read the {input_name} from standard input: {error}"))
}

/// Disables the echo of the terminal until it is dropped.
struct NoEcho {
    original: Termios,
}

impl NoEcho {
    fn new() -> std::io::Result<Self> {
        let original = tcgetattr(std::io::stdin())?;
        let mut silent = original.clone();
        // Ctrl-C is read as a character that ends the line, because the signal would leave the
        // terminal without echo.
        silent.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
        silent.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT as u8;
        tcsetattr(std::io::stdin(), OptionalActions::Flush, &silent)?;
        Ok(Self { original })
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        // This fails only if the terminal was closed.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.original);
    }
}

fn standard_input(input_name: &str) -> Result<String, Error> {
    let input = std::io::stdin();
    if input.is_terminal() {
        output::note(format!("Paste the {input_name} and press Enter, then Ctrl-D:"));
    }
    let text = read_bounded(input).map_err(|error| unreadable(input_name, &error))?;
    single_word(input_name, &text)
}

fn read_bounded(from: impl std::io::Read) -> std::io::Result<String> {
    let mut text = String::new();
    from.take(LEN_MAX).read_to_string(&mut text)?;
    Ok(text)
}

/// Strips a byte order mark and surrounding whitespace, and checks that one word remains.
fn single_word(input_name: &str, text: &str) -> Result<String, Error> {
    let text = without_mark(text).trim();
    if text.is_empty() {
        return Err(Error::Usage(format!("the {input_name} is empty")));
    }
    if text.contains(char::is_whitespace) {
        return Err(Error::Usage(format!(
            "the {input_name} must not contain spaces or line breaks"
        )));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_must_be_one_word() {
        assert_eq!(single_word("token", " SWMTKN-1\n").unwrap(), "SWMTKN-1");
        let text = "\u{feff}SWMTKN-1\r\n";
        assert_eq!(single_word("token", text).unwrap(), "SWMTKN-1");
        assert!(single_word("token", "\n").is_err());
        assert!(single_word("token", "a\nb").is_err());
    }

    #[test]
    fn backup_keys_end_before_the_line_break() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        for (text, expected) in [
            ("correct horse\n", Some("correct horse")),
            ("correct horse", Some("correct horse")),
            ("short\r\n", None),
            ("\n", None),
        ] {
            std::fs::write(&path, text).unwrap();
            let key = backup_key(Some(&path), KeyUse::Encrypt).ok();
            assert_eq!(key.as_ref().map(|key| key.as_slice()), expected.map(str::as_bytes));
        }
        // The minimum length only applies to encryption.
        std::fs::write(&path, "short").unwrap();
        assert_eq!(**backup_key(Some(&path), KeyUse::Decrypt).unwrap(), *b"short");
    }

    #[test]
    fn missing_files_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, "SWMTKN-1-x\n").unwrap();
        assert_eq!(secret("token", None, Some(&path)).unwrap(), "SWMTKN-1-x");
        let missing = secret("token", None, Some(&dir.path().join("nope"))).unwrap_err();
        assert!(missing.to_string().contains("nope"), "{missing}");
        assert!(matches!(secret("token", None, None), Err(Error::Usage(_))));
        assert_eq!(secret("token", Some("x".into()), None).unwrap(), "x");
    }
}
