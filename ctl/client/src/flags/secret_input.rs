//! Input of tokens, keys, passwords and passphrases from files, standard input or a terminal
//! without echo. These are safer than command-line arguments, which other processes can read.

use std::fs::File;
use std::io::{IsTerminal as _, Read as _};
use std::path::Path;

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios};

use types::text_file;
use zeroize::Zeroizing;

use crate::connection::session::TerminalMode;
use crate::error::Error;
use crate::output;

// Input beyond a maximum is silently cut off. All sizes are in bytes.
/// Maximum size of a token, a key or a prompted password, which are a single short line.
const LINE_LEN_MAX: u64 = 4096;
/// Maximum size of a password from standard input. Some registries use key files as passwords.
const PASSWORD_LEN_MAX: u64 = 64 << 10;
const BACKUP_KEY_LEN_MIN: usize = 8;
const BACKUP_KEY_LEN_MAX: u64 = 64 << 10;
/// The character that Ctrl-C sends.
const INTERRUPT: char = '\x03';

/// Reads a token or key from the flag `--INPUT_NAME` or its `-file` variant; `-` is standard input.
pub fn from_flag_or_file(
    input_name: &str,
    value: Option<String>,
    file: Option<&Path>,
) -> Result<String, Error> {
    match (value, file) {
        (Some(value), _) if value != "-" => Ok(value),
        (Some(_), _) => standard_input(input_name),
        (None, Some(path)) if path == Path::new("-") => standard_input(input_name),
        (None, Some(path)) => {
            let text = File::open(path)
                .and_then(|file| read_secret(file.take(LINE_LEN_MAX)))
                .map_err(Error::at(path))?;
            single_word(input_name, &text)
        }
        (None, None) => Err(Error::Usage(format!(
            "a {input_name} is required: use --{input_name} TEXT, --{input_name} - or \
             --{input_name}-file FILE"
        ))),
    }
}

/// Reads a password from standard input. It can have spaces and line breaks, like a JSON key file.
pub fn password_from_stdin() -> Result<String, Error> {
    let text = read_secret(std::io::stdin().take(PASSWORD_LEN_MAX))
        .map_err(|error| unreadable("password", &error))?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    non_empty_password(line.strip_suffix('\r').unwrap_or(line))
}

fn non_empty_password(password: &str) -> Result<String, Error> {
    if password.is_empty() {
        return Err(Error::Usage("the password is empty".to_owned()));
    }
    Ok(password.to_owned())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// The key must have a minimum length, and a terminal prompts for it twice.
    Encrypt,
    Decrypt,
}

/// Reads the key of a backup: a passphrase or random data from a file, or a passphrase from a
/// terminal. Line breaks at the end of a file do not count.
pub fn backup_key(file: Option<&Path>, purpose: KeyUse) -> Result<Zeroizing<Vec<u8>>, Error> {
    let encrypts = purpose == KeyUse::Encrypt;
    let mut key = Zeroizing::new(Vec::new());
    match file {
        Some(path) if path == Path::new("-") => {
            let read = std::io::stdin().take(BACKUP_KEY_LEN_MAX).read_to_end(&mut key);
            read.map_err(|error| unreadable("passphrase", &error))?;
        }
        Some(path) => {
            File::open(path)
                .and_then(|opened| opened.take(BACKUP_KEY_LEN_MAX).read_to_end(&mut key))
                .map_err(Error::at(path))?;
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

pub fn password_from_prompt() -> Result<String, Error> {
    if !std::io::stdin().is_terminal() {
        let problem = "cannot prompt for the password: use --password-stdin";
        return Err(Error::Usage(problem.to_owned()));
    }
    non_empty_password(prompt("password")?.trim_end_matches(['\r', '\n']))
}

/// Reads a token or key from a terminal without echo, or from standard input.
pub fn from_prompt_or_stdin(input_name: &str) -> Result<String, Error> {
    if !std::io::stdin().is_terminal() {
        return standard_input(input_name);
    }
    single_word(input_name, &prompt(input_name)?)
}

/// Prompts for a line and reads it without echo.
pub fn prompt(input_name: &str) -> Result<String, Error> {
    let failed = |error| unreadable(input_name, &error);
    let mut input = std::io::stdin();
    output::prompt(format!("Enter {input_name}: "));
    let no_echo = TerminalMode::enter(OptionalActions::Flush, disable_echo).map_err(failed)?;
    // A terminal returns one line at a time.
    let mut buffer = vec![0; usize::try_from(LINE_LEN_MAX).expect("the limit is only a few KiB")];
    let read = input.read(&mut buffer);
    drop(no_echo);
    // The user's line break was not echoed, so an empty note ends the line of the prompt.
    output::note("");
    let count = read.map_err(failed)?;
    let line = String::from_utf8_lossy(&buffer[..count]).into_owned();
    if line.contains(INTERRUPT) {
        return Err(Error::Interrupted("canceled".to_owned()));
    }
    Ok(line)
}

fn unreadable(input_name: &str, error: &std::io::Error) -> Error {
    Error::Failed(format!("failed to read the {input_name} from standard input: {error}"))
}

fn disable_echo(terminal: &mut Termios) {
    // Ctrl-C is read as a character that ends the line, because the signal would leave the
    // terminal without echo.
    terminal.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    terminal.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT as u8;
}

fn standard_input(input_name: &str) -> Result<String, Error> {
    let input = std::io::stdin();
    if input.is_terminal() {
        output::note(format!("Paste the {input_name} and press Enter, then Ctrl-D:"));
    }
    let text =
        read_secret(input.take(LINE_LEN_MAX)).map_err(|error| unreadable(input_name, &error))?;
    single_word(input_name, &text)
}

/// A secret can start with `#`, so none of its lines is a comment.
fn read_secret(mut from: impl std::io::Read) -> std::io::Result<String> {
    let mut bytes = Zeroizing::new(vec![]);
    from.read_to_end(&mut bytes)?;
    let text = text_file::decode(&bytes);
    text_file::check_value(&text).map_err(std::io::Error::other)?;
    Ok(text.into_owned())
}

/// Strips surrounding whitespace, and checks that one word remains.
fn single_word(input_name: &str, text: &str) -> Result<String, Error> {
    let text = text.trim();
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
        let text = read_secret("\u{feff}SWMTKN-1\r\n".as_bytes()).unwrap();
        assert_eq!(single_word("token", &text).unwrap(), "SWMTKN-1");
        assert!(single_word("token", "\n").is_err());
        assert!(single_word("token", "a\nb").is_err());
    }

    #[test]
    fn backup_keys_lose_their_line_break_and_have_a_minimum_length() {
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
    fn token_comes_from_a_flag_or_an_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("token");
        std::fs::write(&path, "SWMTKN-1-x\n").unwrap();
        assert_eq!(from_flag_or_file("token", None, Some(&path)).unwrap(), "SWMTKN-1-x");
        let missing = from_flag_or_file("token", None, Some(&dir.path().join("nope"))).unwrap_err();
        assert!(missing.to_string().contains("nope"), "{missing}");
        assert!(matches!(from_flag_or_file("token", None, None), Err(Error::Usage(_))));
        assert_eq!(from_flag_or_file("token", Some("x".into()), None).unwrap(), "x");
    }
}
