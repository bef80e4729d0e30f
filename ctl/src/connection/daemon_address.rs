//! Addresses of daemons: a Unix socket on this machine, or another machine that `ssh` reaches.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use crate::error::Error;

/// Default socket of the daemon.
pub(crate) const HOST_DEFAULT: &str = "unix:///run/swarm/swarmd.sock";

/// The address of a daemon.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DaemonAddress {
    /// `unix:///path`, or a plain absolute path.
    Socket(PathBuf),
    /// `ssh://[user@]host[:port][/path]`.
    Ssh(SshHost),
}

impl DaemonAddress {
    pub(crate) fn parse(host: &str) -> Result<Self, Error> {
        if host.starts_with("ssh://") {
            return host.parse().map(Self::Ssh);
        }
        let path = host.strip_prefix("unix://").unwrap_or(host);
        if path.starts_with('/') {
            return Ok(Self::Socket(PathBuf::from(path)));
        }
        Err(Error::Usage(format!(
            "invalid host {host:?}: use unix:///PATH for the daemon on this machine, \
             ssh://USER@HOST for another one, or a context for remote managers (see `swarmctl \
             context --help`)"
        )))
    }
}

/// `ssh://[USER@]HOST[:PORT][/SOCKET]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SshHost {
    pub(crate) user: Option<String>,
    pub(crate) host: String,
    pub(crate) port: Option<u16>,
    /// Path of the daemon's socket; `None` for the default.
    pub(crate) socket: Option<String>,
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
        let (authority, socket) = match rest.find('/') {
            Some(slash) => {
                (&rest[..slash], Some(rest[slash..].to_owned()).filter(|path| path != "/"))
            }
            None => (rest, None),
        };
        let (user, address) = match authority.rsplit_once('@') {
            Some((user, address)) => (Some(user.to_owned()), address),
            None => (None, authority),
        };
        let (host, port_suffix) = match address.strip_prefix('[') {
            Some(address) => address.split_once(']').ok_or_else(invalid)?,
            None => address.split_at(address.find(':').unwrap_or(address.len())),
        };
        let port = match port_suffix.strip_prefix(':') {
            Some(port) => Some(port.parse().map_err(|_| invalid())?),
            None if port_suffix.is_empty() => None,
            None => return Err(invalid()),
        };
        // `ssh` must not read these parts as options, nor the remote shell as commands.
        let is_word = |word: &str, extra_chars: &str| {
            let is_allowed =
                |c: char| c.is_ascii_alphanumeric() || "._-".contains(c) || extra_chars.contains(c);
            !word.is_empty() && !word.starts_with('-') && word.chars().all(is_allowed)
        };
        // A host can be an IPv6 address with a zone, and a user can be `DOMAIN\user`.
        let is_valid = is_word(host, ":%")
            && user.as_deref().is_none_or(|user| is_word(user, "+\\"))
            && socket.as_deref().is_none_or(|path| is_word(path, "/"));
        if !is_valid {
            return Err(invalid());
        }
        Ok(Self { user, host: host.to_owned(), port, socket })
    }
}

impl fmt::Display for SshHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_sockets_or_use_ssh() {
        for (host, path) in [("unix:///run/x.sock", "/run/x.sock"), ("/run/x.sock", "/run/x.sock")]
        {
            let expected = DaemonAddress::Socket(path.into());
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
        }
    }

    #[test]
    fn ssh_hosts_cannot_contain_options_or_commands() {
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
