//! URLs of downloads and git repositories. No I/O.

use oci::Digest;
use serde::Serialize;

/// Schemes that only git has.
const GIT_SCHEMES: [&str; 2] = ["git", "ssh"];
/// Number of hexadecimal digits of a SHA-1 commit hash. Those of SHA-256 are longer.
const COMMIT_LEN: usize = 40;

/// Files on another machine. Its serialized form is part of cache keys, so it omits the login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Remote {
    /// The URL without `user:password`.
    pub(crate) url: String,
    /// `user:password` of the URL.
    #[serde(skip)]
    pub(crate) login: Option<String>,
    pub(crate) kind: RemoteKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum RemoteKind {
    /// A download, with the digest that its content must have.
    File {
        checksum: Option<Digest>,
    },
    /// A build context: an archive that is unpacked, or else a Dockerfile.
    Context,
    Git(Checkout),
}

/// The files of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Checkout {
    /// Branch, tag or commit; empty for the default branch.
    pub(crate) reference: String,
    /// The directory to use; empty for the whole repository.
    pub(crate) directory: String,
    /// Prefix of the expected commit hash; empty if any commit is accepted.
    pub(crate) checksum: String,
    pub(crate) without_submodules: bool,
    pub(crate) keeps_git_directory: bool,
}

impl Remote {
    /// Parses a source of `ADD`; `None` for a path. `checksum` is `--checksum`, or empty.
    pub(crate) fn parse(text: &str, checksum: &str) -> Result<Option<Self>, String> {
        let scheme = text.split_once("://").map(|(scheme, _)| scheme);
        let is_web = matches!(scheme, Some("http" | "https"));
        let is_git = match scheme {
            Some(scheme) => GIT_SCHEMES.contains(&scheme),
            None => text.starts_with("git@") && text.contains(':'),
        };
        if !is_web && !is_git {
            return match scheme {
                Some(scheme) => Err(format!(
                    "URLs with {scheme:?} are not supported: use https, http, ssh or git"
                )),
                None => Ok(None),
            };
        }
        let (full_url, login) = split_login(text);
        if full_url.contains(|symbol: char| symbol.is_control() || symbol.is_whitespace()) {
            return Err(format!("the URL {full_url:?} has a space or a control character"));
        }
        let (without_options, options) =
            full_url.split_at(full_url.find(['?', '#']).unwrap_or(full_url.len()));
        let (url, kind) = if is_git || without_options.ends_with(".git") {
            (without_options.to_owned(), RemoteKind::Git(Checkout::parse(options, checksum)?))
        } else {
            let parsed = (!checksum.is_empty()).then(|| checksum.parse::<Digest>()).transpose();
            let checksum = parsed.map_err(|error| format!("invalid checksum: {error}"))?;
            (full_url, RemoteKind::File { checksum })
        };
        let remote = Self { url, login, kind };
        // ssh would take a user or host that starts with a dash for an option.
        let is_option = remote.authority().starts_with('-') || remote.host().starts_with('-');
        if is_option || remote.host().is_empty() {
            return Err(format!("the URL {} has no valid host", remote.url));
        }
        Ok(Some(remote))
    }

    pub(crate) fn context(text: &str) -> Result<Self, String> {
        let mut remote = Self::parse(text, "")?.ok_or_else(|| format!("{text} is not a URL"))?;
        if matches!(remote.kind, RemoteKind::File { .. }) {
            remote.kind = RemoteKind::Context;
        }
        Ok(remote)
    }

    /// Whether a checksum or commit fixes the files, so that they never change.
    pub(crate) fn is_pinned(&self) -> bool {
        let is_commit = |text: &str| text.len() >= COMMIT_LEN && is_hex(text);
        match &self.kind {
            RemoteKind::File { checksum } => checksum.is_some(),
            RemoteKind::Context => false,
            RemoteKind::Git(git) => is_commit(&git.reference) || is_commit(&git.checksum),
        }
    }

    /// User, host and port.
    pub(crate) fn authority(&self) -> &str {
        let rest = self.url.split_once("://").map_or(&*self.url, |(_, rest)| rest);
        rest.split(['/', '?', '#']).next().unwrap_or_default()
    }

    /// The host, without the brackets of an IPv6 address, a port, or the path in `git@host:path`.
    pub(crate) fn host(&self) -> &str {
        let host = self.authority().rsplit('@').next().unwrap_or_default();
        match host.strip_prefix('[') {
            Some(ipv6) => ipv6.split(']').next().unwrap_or_default(),
            None => host.split(':').next().unwrap_or_default(),
        }
    }

    pub(crate) fn file_name(&self) -> String {
        let without_query = self.url.split(['?', '#']).next().unwrap_or_default();
        // The first three parts are the scheme, the gap between the two slashes, and the host.
        let name = percent_decoded(without_query.split('/').skip(3).last().unwrap_or_default());
        if matches!(name.as_str(), "" | "." | "..") || name.contains(['/', '\0']) {
            "download".to_owned()
        } else {
            name
        }
    }
}

impl Checkout {
    /// Parses `#REF:DIRECTORY` or `?ref=REF&subdir=DIRECTORY`.
    fn parse(options: &str, checksum: &str) -> Result<Self, String> {
        let (query, fragment) = options.split_once('#').unwrap_or((options, ""));
        let (reference, directory) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut checkout = Self {
            reference: reference.to_owned(),
            directory: directory.to_owned(),
            checksum: checksum.to_owned(),
            ..Self::default()
        };
        for pair in query.split(['?', '&']).filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, "true"));
            match (key, percent_decoded(value)) {
                ("ref", value) => checkout.reference = value,
                ("branch", value) => checkout.reference = format!("refs/heads/{value}"),
                ("tag", value) => checkout.reference = format!("refs/tags/{value}"),
                ("subdir", value) => checkout.directory = value,
                ("checksum" | "commit", value) => checkout.checksum = value,
                ("submodules", value) => checkout.without_submodules = value == "false",
                ("keep-git-dir", value) => checkout.keeps_git_directory = value != "false",
                _ => {
                    return Err(format!(
                        "unknown option {key:?} of a git URL: use ref, branch, tag, subdir, checksum, \
                         submodules or keep-git-dir"
                    ));
                }
            }
        }
        checkout.check()?;
        Ok(checkout)
    }

    /// Rejects what git would take for an option, and directories outside of the repository.
    fn check(&self) -> Result<(), String> {
        let is_special = |symbol: char| symbol.is_control() || " :*?[\\^~".contains(symbol);
        if self.reference.starts_with(['-', '+']) || self.reference.contains(is_special) {
            return Err(format!("{:?} is not a branch, tag or commit", self.reference));
        }
        if self.directory.split('/').any(|name| name == "..") {
            return Err(format!("the directory {:?} is not in the repository", self.directory));
        }
        if !self.checksum.is_empty() && !is_hex(&self.checksum) {
            return Err(format!("the checksum {:?} is not a commit", self.checksum));
        }
        Ok(())
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the text without the login, if it is an HTTP or HTTPS URL.
pub(crate) fn without_login(text: &str) -> String {
    let (url, _login) = split_login(text);
    url
}

/// Splits an HTTP or HTTPS URL into the URL without its login, and the login as `user:password`.
fn split_login(text: &str) -> (String, Option<String>) {
    // A word of an instruction can have a prefix before its URL, such as a quote.
    if let Some((scheme, rest)) = text.split_once("://")
        && (scheme.ends_with("http") || scheme.ends_with("https"))
        && let Some(authority) = rest.split(['/', '?', '#']).next()
        && let Some(at_sign) = authority.rfind('@')
    {
        let login = percent_decoded(&rest[..at_sign]);
        // A user without a password gets an empty one.
        let colon = if login.contains(':') { "" } else { ":" };
        return (format!("{scheme}://{}", &rest[at_sign + 1..]), Some(login + colon));
    }
    (text.to_owned(), None)
}

/// Decodes percent escapes such as `%20`. Invalid ones stay as they are.
fn percent_decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Remote {
        Remote::parse(text, "").unwrap().unwrap()
    }

    #[test]
    fn repositories_have_a_reference_and_a_directory() {
        for (text, url, reference, directory) in [
            ("https://a.example/b.git", "https://a.example/b.git", "", ""),
            ("https://u:p@a.example/b.git#v1:c/d", "https://a.example/b.git", "v1", "c/d"),
            ("git@a.example:b#:c", "git@a.example:b", "", "c"),
            (
                "ssh://u@a.example:2/b?tag=v%31&subdir=c",
                "ssh://u@a.example:2/b",
                "refs/tags/v1",
                "c",
            ),
        ] {
            let remote = parsed(text);
            let RemoteKind::Git(git) = &remote.kind else {
                panic!("{text} is a file");
            };
            assert_eq!((&*remote.url, remote.host()), (url, "a.example"));
            assert_eq!((&*git.reference, &*git.directory), (reference, directory));
        }
        assert_eq!(Remote::parse("vendor/a.git", ""), Ok(None));
    }

    #[test]
    fn downloads_have_a_plain_name() {
        for (path, name) in [
            ("/b/c%20d.txt?e=/f", "c d.txt"),
            ("", "download"),
            ("/b/", "download"),
            ("/%2e%2e", "download"),
            ("/..%2fb", "download"),
            ("/100%", "100%"),
        ] {
            assert_eq!(parsed(&format!("http://a.example{path}")).file_name(), name);
        }
        assert_eq!(parsed("http://u:p%40@a.example/b@c").login.as_deref(), Some("u:p@"));
    }

    #[test]
    fn urls_cannot_select_options_or_other_files() {
        for text in [
            "file:///srv/a.git",
            "ssh://-option/a",
            "git@-option:a",
            "https://a.example/b.git#--option",
            "https://a.example/b.git?ref=a:b",
            "https://a.example/b.git#main:../..",
            "https://a.example/b.git?subdir=%2e%2e",
            "https://a.example/b.git?checksum=main",
            "https://a.example/b.git?depth=1",
            "https://a.example/b\nc",
            "https:///b",
        ] {
            assert!(Remote::parse(text, "").is_err(), "{text}");
        }
    }
}
