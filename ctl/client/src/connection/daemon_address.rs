//! Addresses of daemons: a Unix socket on this machine, or another machine that `ssh` reaches.

use std::path::PathBuf;
use std::str::FromStr;

use crate::error::Error;

pub const HOST_DEFAULT: &str = "unix:///run/swarm/swarmd.sock";

#[derive(Debug, PartialEq, Eq)]
pub enum DaemonAddress {
    /// `unix:///path`, or a plain absolute path.
    Socket(PathBuf),
    /// Another machine, which `ssh` reaches.
    Ssh(SshHost),
}

impl DaemonAddress {
    pub fn parse(text: &str) -> Result<Self, Error> {
        if text.starts_with("ssh://") {
            return text.parse().map(Self::Ssh);
        }
        let path = text.strip_prefix("unix://").unwrap_or(text);
        if path.starts_with('/') {
            return Ok(Self::Socket(PathBuf::from(path)));
        }
        Err(Error::Usage(format!(
            "invalid host {text:?}: use unix:///PATH for the daemon on this machine, \
             ssh://USER@HOST for another one, or a context for remote managers (see `swarmctl \
             context --help`)"
        )))
    }
}

/// `ssh://[USER@]HOST[:PORT][/SOCKET]`.
///
/// Shows only the host, for messages. This is not the syntax that `from_str` reads.
#[derive(Clone, Debug, derive_more::Display, PartialEq, Eq)]
#[display("{host}")]
pub struct SshHost {
    pub user: Option<String>,
    pub host: String,
    pub port: Option<u16>,
    /// Path of the daemon's socket; `None` for the default.
    pub socket: Option<String>,
}

impl FromStr for SshHost {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = || {
            Error::Usage(format!(
                "invalid host {text:?}: use ssh://[USER@]HOST[:PORT][/PATH/TO/SOCKET]"
            ))
        };
        let rest = text.strip_prefix("ssh://").ok_or_else(invalid)?;
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        // Like a missing path, a lone `/` selects the default socket.
        let socket = (!matches!(path, "" | "/")).then(|| path.to_owned());
        let (user, address) = match authority.rsplit_once('@') {
            Some((user, address)) => (Some(user.to_owned()), address),
            None => (None, authority),
        };
        let (host, port_suffix) = match address.strip_prefix('[') {
            Some(bracketed) => bracketed.split_once(']').ok_or_else(invalid)?,
            None => address.split_at(address.find(':').unwrap_or(address.len())),
        };
        let port = match port_suffix.strip_prefix(':') {
            Some(port) => Some(port.parse().map_err(|_| invalid())?),
            None if port_suffix.is_empty() => None,
            None => return Err(invalid()),
        };
        // A host can be an IPv6 address with a zone, and a user can be `DOMAIN\user`.
        let is_valid = is_safe_word(host, ":%")
            && user.as_deref().is_none_or(|user| is_safe_word(user, "+\\"))
            && socket.as_deref().is_none_or(|path| is_safe_word(path, "/"));
        if !is_valid {
            return Err(invalid());
        }
        Ok(Self { user, host: host.to_owned(), port, socket })
    }
}

impl SshHost {
    /// The text that `from_str` reads.
    pub fn url(&self) -> String {
        let user = self.user.as_ref().map(|user| format!("{user}@")).unwrap_or_default();
        let host =
            if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        let port = self.port.map(|port| format!(":{port}")).unwrap_or_default();
        format!("ssh://{user}{host}{port}{}", self.socket.as_deref().unwrap_or_default())
    }
}

/// Whether `ssh` cannot read `word` as an option, nor the remote shell as a command.
fn is_safe_word(word: &str, extra_chars: &str) -> bool {
    let is_allowed = |character: char| {
        character.is_ascii_alphanumeric()
            || "._-".contains(character)
            || extra_chars.contains(character)
    };
    !word.is_empty() && !word.starts_with('-') && word.chars().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_sockets_or_use_ssh() {
        for host in ["unix:///run/x.sock", "/run/x.sock"] {
            let expected = DaemonAddress::Socket("/run/x.sock".into());
            assert_eq!(DaemonAddress::parse(host).unwrap(), expected);
        }
        let ssh = DaemonAddress::parse("ssh://root@m1").unwrap();
        assert!(matches!(ssh, DaemonAddress::Ssh(_)));
        for host in ["", "tcp://1.2.3.4:2377", "unix://x.sock", "x.sock"] {
            assert!(matches!(DaemonAddress::parse(host), Err(Error::Usage(_))), "{host}");
        }
    }

    #[test]
    fn ssh_hosts_are_parsed() {
        for (text, user, host, port, socket) in [
            ("ssh://m1", None, "m1", None, None),
            ("ssh://root@m1.example", Some("root"), "m1.example", None, None),
            ("ssh://a@10.0.0.1:2222/", Some("a"), "10.0.0.1", Some(2222), None),
            ("ssh://[fd00::1]:22/run/s.sock", None, "fd00::1", Some(22), Some("/run/s.sock")),
        ] {
            let expected = SshHost {
                user: user.map(str::to_owned),
                host: host.to_owned(),
                port,
                socket: socket.map(str::to_owned),
            };
            assert_eq!(text.parse::<SshHost>().unwrap(), expected, "{text}");
            assert_eq!(expected.url(), text.trim_end_matches('/'));
        }
    }

    #[test]
    fn unsafe_and_malformed_ssh_hosts_are_rejected() {
        for text in [
            "ssh://",
            "ssh://-oProxyCommand=x",
            "ssh://-l@m1",
            "ssh://m1;reboot",
            "ssh://m1/run/$(reboot)",
            "ssh://m1:port",
            "ssh://[fd00::1",
            "ssh://[fd00::1]x",
            "ssh://a b@m1",
        ] {
            assert!(matches!(text.parse::<SshHost>(), Err(Error::Usage(_))), "{text}");
        }
    }
}
