//! `[LOCAL:]REMOTE[/udp]`: a local port and the port of the container to which it leads.

use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ports {
    /// 0 for any free port.
    pub(super) local: u16,
    pub(super) remote: u16,
    pub(super) is_udp: bool,
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let is_udp = match protocol {
            "tcp" => false,
            "udp" => true,
            _ => return Err(format!("{protocol:?} is not a protocol: use tcp or udp")),
        };
        let port = |text: &str| {
            let port = text.parse::<u16>();
            port.map_err(|_| format!("{text:?} is not a port: use a number up to 65535"))
        };
        let (local, remote) = match numbers.split_once(':') {
            Some(("", remote)) => (0, port(remote)?),
            Some((local, remote)) => (port(local)?, port(remote)?),
            None => (port(numbers)?, port(numbers)?),
        };
        if remote == 0 {
            return Err("the port of the container must not be 0".to_owned());
        }
        Ok(Self { local, remote, is_udp })
    }
}

/// Shows only the port of the container, such as `53/udp`.
impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_udp { "/udp" } else { "" };
        write!(f, "{}{suffix}", self.remote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed() {
        // A result is the local port, the remote port, and whether the protocol is UDP.
        for (text, expected) in [
            ("80", Ok((80, 80, false))),
            ("8080:80", Ok((8080, 80, false))),
            ("8080:80/tcp", Ok((8080, 80, false))),
            (":53/udp", Ok((0, 53, true))),
            ("0:53", Ok((0, 53, false))),
            ("80:0", Err("must not be 0")),
            ("0", Err("must not be 0")),
            ("65536", Err("\"65536\" is not a port")),
            ("127.0.0.1:8080:80", Err("\"127.0.0.1\" is not a port")),
            ("80/sctp", Err("\"sctp\" is not a protocol")),
            ("", Err("\"\" is not a port")),
        ] {
            match (text.parse::<Ports>(), expected) {
                (Ok(ports), Ok(expected)) => {
                    assert_eq!((ports.local, ports.remote, ports.is_udp), expected, "{text}");
                }
                (Err(problem), Err(expected)) => assert!(problem.contains(expected), "{problem}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
