//! The users and passwords that protect a route. Managers check the file, and proxies use it.
//!
//! ```text
//! # The team
//! anna:correct horse
//! ben:$2y$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW
//! ```
//!
//! A browser sends its password with each request, but bcrypt is slow on purpose. So each user keeps
//! the SHA-256 digest of the right password as soon as it is known: from the start for a line in
//! plain text, and otherwise from the first login on. [`Users::check_quickly`] only compares that.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

use ring::digest::{Digest, SHA256, digest};
use subtle::ConstantTimeEq as _;

/// Each step doubles the time of a check, which is about a second at the end of the range.
const COSTS: RangeInclusive<u32> = 4..=14;

/// bcrypt ignores the rest of a password.
const BCRYPT_BYTES_MAX: usize = 72;

/// Why a file is refused. The message never quotes the file, because it contains passwords.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("it has no user: add a line user:password")]
    Empty,
    #[error("line {0}: {1}")]
    Line(usize, Problem),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("it is not valid UTF-8: save the file as UTF-8")]
    Encoding,
    #[error("it must have the form user:password, without control characters")]
    Form,
    #[error("the password is empty")]
    NoPassword,
    #[error("an earlier line has the same user")]
    Duplicate,
    #[error("only hashes of bcrypt are supported: create the line with `htpasswd -nB USER`")]
    OtherHash,
    #[error("the hash has $$ instead of $, which only a Compose file needs")]
    DoubledDollars,
    #[error("the hash of bcrypt is damaged: create the line with `htpasswd -nB USER`")]
    DamagedHash,
    #[error("the cost of bcrypt must be from {} to {}", COSTS.start(), COSTS.end())]
    Cost,
}

/// The content of a file.
pub struct Users {
    by_name: HashMap<Vec<u8>, User>,
}

struct User {
    /// `None` if the file has the password itself.
    hash: Option<String>,
    right_digest: OnceLock<Digest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Right,
    Wrong,
    /// Only [`Users::check`] can tell.
    Unknown,
}

/// Reads lines of `user:password`, or those of `htpasswd -B`.
pub fn parse(file: &[u8]) -> Result<Users, Error> {
    let (decoded, _encoding, has_invalid_bytes) = encoding_rs::UTF_8.decode(file);
    let text = zeroize::Zeroizing::new(decoded.into_owned());
    let mut by_name = HashMap::new();
    // Old editors end lines with CR alone, and joined files have a byte order mark in the middle.
    for (index, raw) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
        let line = raw.trim_start_matches('\u{feff}').trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, user) = parse_line(line, has_invalid_bytes)
            .map_err(|problem| Error::Line(index + 1, problem))?;
        if by_name.insert(name.into(), user).is_some() {
            return Err(Error::Line(index + 1, Problem::Duplicate));
        }
    }
    if by_name.is_empty() { Err(Error::Empty) } else { Ok(Users { by_name }) }
}

fn parse_line(line: &str, has_invalid_bytes: bool) -> Result<(&str, User), Problem> {
    if has_invalid_bytes && line.contains(char::REPLACEMENT_CHARACTER) {
        return Err(Problem::Encoding);
    }
    let (raw_name, raw_password) = line.split_once(':').ok_or(Problem::Form)?;
    let name = raw_name.trim_end();
    let password = raw_password.trim_start();
    if name.is_empty() || name.contains(char::is_control) || password.contains(char::is_control) {
        return Err(Problem::Form);
    }
    if ["$2a$", "$2b$", "$2y$"].iter().any(|version| password.starts_with(version)) {
        // As in nginx, a comment can follow after another colon.
        let hash = password.split(':').next().unwrap_or(password);
        check_hash(hash)?;
        return Ok((name, User { hash: Some(hash.to_owned()), right_digest: OnceLock::new() }));
    }
    // nginx needs this mark for a password in plain text. Here it allows one that looks like a hash.
    let plain = match password.strip_prefix("{PLAIN}") {
        Some(marked) => marked,
        None if password.starts_with("$$2") => return Err(Problem::DoubledDollars),
        // Taken as a password, the hash would let in each reader of the file.
        None if is_other_hash(password) => return Err(Problem::OtherHash),
        None => password,
    };
    if plain.is_empty() {
        return Err(Problem::NoPassword);
    }
    Ok((name, User { hash: None, right_digest: digest(&SHA256, plain.as_bytes()).into() }))
}

/// Whether it starts with the name of a scheme, as in `$apr1$`, `$$apr1$$` or `{SHA}`.
fn is_other_hash(password: &str) -> bool {
    let has_scheme = |open: char, close: char| {
        let rest = password.strip_prefix(open).map(|rest| rest.trim_start_matches(open));
        rest.and_then(|rest| rest.split_once(close)).is_some_and(|(scheme, _)| {
            scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        })
    };
    has_scheme('$', '$') || has_scheme('{', '}')
}

fn check_hash(hash: &str) -> Result<(), Problem> {
    let parts: bcrypt::HashParts = hash.parse().map_err(|_| Problem::DamagedHash)?;
    if COSTS.contains(&parts.get_cost()) { Ok(()) } else { Err(Problem::Cost) }
}

impl Users {
    /// Checks `user:password` in less than a microsecond, if that is possible.
    #[must_use]
    pub fn check_quickly(&self, credentials: &[u8]) -> Verdict {
        let Some((user, password)) = self.find(credentials) else { return Verdict::Wrong };
        let Some(right) = user.right_digest.get() else { return Verdict::Unknown };
        let is_right = right.as_ref().ct_eq(digest(&SHA256, password).as_ref());
        if is_right.into() { Verdict::Right } else { Verdict::Wrong }
    }

    /// Whether `user:password` is right. This can take a second of processor time.
    #[must_use]
    pub fn check(&self, credentials: &[u8]) -> bool {
        if let Some((user, password)) = self.find(credentials)
            && let (Some(hash), None) = (&user.hash, user.right_digest.get())
            && bcrypt::verify(password, hash).unwrap_or(false)
        {
            user.right_digest.get_or_init(|| digest(&SHA256, password));
        }
        self.check_quickly(credentials) == Verdict::Right
    }

    /// The user, and the part of the password that counts. A hash must match only one such part,
    /// because only one is remembered. bcrypt cannot tell `a` from `a`, NUL, `a`, so NUL is refused.
    fn find<'c>(&self, credentials: &'c [u8]) -> Option<(&User, &'c [u8])> {
        let colon = credentials.iter().position(|byte| *byte == b':')?;
        let user = self.by_name.get(&credentials[..colon])?;
        let password = &credentials[colon + 1..];
        let limit = if user.hash.is_some() { BCRYPT_BYTES_MAX } else { usize::MAX };
        (!password.contains(&0)).then(|| (user, &password[..password.len().min(limit)]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash of `U*U`, from the test vectors of Openwall's crypt_blowfish.
    const HASH: &str = "$2y$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";

    #[test]
    fn files_as_people_save_them_have_the_same_users() {
        for file in [
            format!("anna:pä ss:1\nben:{HASH}"),
            format!("\u{feff}anna:pä ss:1\r\nben:{HASH}\r\n\r\n"),
            format!("# Team\ranna:pä ss:1\rben:{HASH}:Ben\r"),
            format!("\n  anna : pä ss:1 \t\n\u{feff}ben:{HASH} \n"),
            format!("anna:{{PLAIN}}pä ss:1\nben:{}", HASH.replace("$2y", "$2b")),
        ] {
            let users = parse(file.as_bytes()).unwrap();
            for wrong in ["anna:pä ss", "Anna:pä ss:1", "anna:", "anna", "", "ben:U*", "eve:U*U"]
            {
                assert!(!users.check(wrong.as_bytes()), "{file}: {wrong}");
            }
            assert!(!users.check(format!("ben:{HASH}").as_bytes()));
            assert!(users.check("anna:pä ss:1".as_bytes()) && users.check(b"ben:U*U"), "{file}");
        }
    }

    #[test]
    fn malformed_files_are_refused_with_their_line() {
        for file in ["", "\u{feff}\r\n", "# anna:x"] {
            assert_eq!(parse(file.as_bytes()).err(), Some(Error::Empty));
        }
        for (line, problem) in [
            ("ben", Problem::Form),
            (":x", Problem::Form),
            ("ben:a\0b", Problem::Form),
            ("ben: ", Problem::NoPassword),
            ("anna:y", Problem::Duplicate),
            ("ben:$apr1$salt$hash", Problem::OtherHash),
            ("ben:$$apr1$$salt$$hash", Problem::OtherHash),
            ("ben:$6$salt$hash", Problem::OtherHash),
            ("ben:{SHA}abc=", Problem::OtherHash),
            (&format!("ben:{}", HASH.replace('$', "$$")), Problem::DoubledDollars),
            (&format!("ben:{}", &HASH[..59]), Problem::DamagedHash),
            (&format!("ben:{}ä", &HASH[..58]), Problem::DamagedHash),
            (&format!("ben:{}", HASH.replace("CCC", "C!C")), Problem::DamagedHash),
            (&format!("ben:{}", HASH.replace("$05$", "$15$")), Problem::Cost),
        ] {
            let error = parse(format!("anna:x\r\n{line}\r\n").as_bytes()).err();
            assert_eq!(error, Some(Error::Line(2, problem)), "{line}");
        }
        assert_eq!(parse(b"a:b\nc:\xe4").err(), Some(Error::Line(2, Problem::Encoding)));
        assert!(parse(b"# J\xfcrgen\na:b").is_ok());
    }

    #[test]
    fn bcrypt_runs_only_until_the_first_login() {
        let users = parse(format!("ben:{HASH}").as_bytes()).unwrap();
        let verdicts = || ["ben:U*U", "ben:x"].map(|text| users.check_quickly(text.as_bytes()));
        assert!(!users.check(b"ben:x") && !users.check(b"ben:U*U\0U*U"));
        assert_eq!(verdicts(), [Verdict::Unknown; 2]);
        assert!(users.check(b"ben:U*U"));
        assert_eq!(verdicts(), [Verdict::Right, Verdict::Wrong]);
    }

    #[test]
    fn long_password_is_cut_as_by_htpasswd() {
        let start = "x".repeat(BCRYPT_BYTES_MAX);
        let hash = bcrypt::hash_with_salt(format!("{start}a"), 4, [0; 16]).unwrap();
        let users = parse(format!("ben:{hash}").as_bytes()).unwrap();
        for end in ["b", "a", ""] {
            assert!(users.check(format!("ben:{start}{end}").as_bytes()));
        }
    }
}
