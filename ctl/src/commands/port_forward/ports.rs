//! `[LOCAL:]REMOTE[/udp]`: a local port and the port of the container to which it leads.

use std::str::FromStr;

/// The local port with which the kernel chooses a free one.
const ANY_PORT: u16 = 0;

/// Shows only the port of the container, such as `53/udp`.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq)]
#[display("{remote}{}", if *is_udp { "/udp" } else { "" })]
pub(super) struct Ports {
    /// [`ANY_PORT`] if the user has left it empty.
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
        let parse_port = |number: &str| {
            number
                .parse::<u16>()
                .map_err(|_| format!("{number:?} is not a port: use a number up to 65535"))
        };
        let (local, remote) = match numbers.split_once(':') {
            Some(("", remote)) => (ANY_PORT, parse_port(remote)?),
            Some((local, remote)) => (parse_port(local)?, parse_port(remote)?),
            None => (parse_port(numbers)?, parse_port(numbers)?),
        };
        if remote == 0 {
            return Err("the port of the container must not be 0".to_owned());
        }
        Ok(Self { local, remote, is_udp })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed() {
        let tcp = |local, remote| Ports { local, remote, is_udp: false };
        for (text, expected) in [
            ("80", Ok(tcp(80, 80))),
            ("8080:80", Ok(tcp(8080, 80))),
            ("8080:80/tcp", Ok(tcp(8080, 80))),
            (":53/udp", Ok(Ports { local: ANY_PORT, remote: 53, is_udp: true })),
            ("0:53", Ok(tcp(ANY_PORT, 53))),
            ("80:0", Err("must not be 0")),
            ("0", Err("must not be 0")),
            ("65536", Err("\"65536\" is not a port")),
            ("127.0.0.1:8080:80", Err("\"127.0.0.1\" is not a port")),
            ("80/sctp", Err("\"sctp\" is not a protocol")),
            ("", Err("\"\" is not a port")),
        ] {
            match (text.parse::<Ports>(), expected) {
                (Ok(ports), Ok(expected)) => assert_eq!(ports, expected, "{text}"),
                (Err(problem), Err(expected)) => assert!(problem.contains(expected), "{problem}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
