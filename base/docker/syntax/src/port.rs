//! `--publish`: `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` with port ranges, or comma-separated
//! keys, as in Docker.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use types::network::{Protocol, PublishMode, PublishedPort};

use super::csv;

/// Parses the ports of one flag. A published port of 0 means that one is assigned later.
pub fn ports(text: &str) -> Result<Vec<PublishedPort>, String> {
    if text.contains('=') { parse_long_syntax(text) } else { parse_short_syntax(text) }
}

fn parse_short_syntax(text: &str) -> Result<Vec<PublishedPort>, String> {
    let (numbers, protocol) = match text.split_once('/') {
        Some((numbers, protocol)) => (numbers, self::protocol(protocol)?),
        None => (text, Protocol::Tcp),
    };
    let (published, target) = numbers.rsplit_once(':').unwrap_or(("", numbers));
    let (address, published) = published.rsplit_once(':').unwrap_or(("", published));
    let template =
        PublishedPort { protocol, host_ip: self::address(address)?, ..PublishedPort::default() };
    expand(published, target, &template)
}

/// Parses `--expose`: a container port or a range, with an optional protocol. Returns texts like
/// `80/tcp`.
pub fn exposed(text: &str) -> Result<Vec<String>, String> {
    if text.contains(':') {
        return Err("it must be PORT[-PORT][/PROTOCOL]".to_owned());
    }
    let ports = parse_short_syntax(text)?.into_iter();
    Ok(ports.map(|port| format!("{}/{}", port.target_port, port.protocol)).collect())
}

/// Parses the address of a node. `None` stands for all addresses, `0.0.0.0` and `::` for those of
/// one family.
fn address(text: &str) -> Result<Option<IpAddr>, String> {
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']'));
    match bare.unwrap_or(text) {
        "" => Ok(None),
        bare => bare.parse().map(Some).map_err(|_| format!("{text:?} is not a valid IP address")),
    }
}

fn parse_long_syntax(text: &str) -> Result<Vec<PublishedPort>, String> {
    let mut port = PublishedPort::default();
    let mut published = String::new();
    let mut target = None;
    for field in csv::fields(text)? {
        let (key, value) = field.split_once('=').unwrap_or((&field, ""));
        let key = key.trim().to_ascii_lowercase();
        let value = value.trim();
        match (key.as_str(), value) {
            ("prefer-local", "" | "true" | "1") => port.prefer_local = true,
            ("prefer-local", "false" | "0") => port.prefer_local = false,
            ("prefer-local", other) => {
                return Err(format!("prefer-local {other:?} must be true or false"));
            }
            (_, "") => return Err(format!("invalid field {field:?}: it must be key=value")),
            ("target", value) => target = Some(value.to_owned()),
            ("published", value) => value.clone_into(&mut published),
            ("protocol", value) => port.protocol = protocol(value)?,
            ("mode", value) => port.mode = mode(value)?,
            ("host-ip", value) => {
                port.host_ip = address(value).map_err(|problem| format!("host-ip {problem}"))?;
            }
            ("interface", value) => value.clone_into(&mut port.interface),
            ("name", value) => value.clone_into(&mut port.name),
            (_, _) => {
                return Err(format!(
                    "unexpected key {key:?}: valid keys are target, published, protocol, mode, host-ip, \
                     interface, prefer-local and name"
                ));
            }
        }
    }
    let target = target.ok_or("target is required: use the container port, such as target=80")?;
    expand(&published, &target, &port)
}

/// Returns a port for each number of the ranges, which must have the same length. Several published
/// ports can lead to a single container port.
fn expand(
    published: &str,
    target: &str,
    template: &PublishedPort,
) -> Result<Vec<PublishedPort>, String> {
    let targets = range("target", target)?;
    let published = match published {
        "" | "0" => None,
        text => Some(range("published", text)?),
    };
    let count = published.as_ref().map_or(targets.len(), ExactSizeIterator::len);
    if targets.len() != 1 && targets.len() != count {
        return Err(format!(
            "{} published ports for {} container ports: the ranges must have the same length",
            count,
            targets.len()
        ));
    }
    // Without a published range, each port gets 0.
    let numbers = published.into_iter().flatten().chain(std::iter::repeat(0));
    let ports = targets.cycle().zip(numbers).take(count).map(|(target_port, published_port)| {
        PublishedPort { target_port, published_port, ..template.clone() }
    });
    Ok(ports.collect())
}

/// Parses `PORT` or `FIRST-LAST`. `key` names the value in errors.
fn range(key: &str, text: &str) -> Result<RangeInclusive<u16>, String> {
    let number = |text: &str| {
        let number = text.trim().parse::<u16>().ok().filter(|number| *number > 0);
        number.ok_or_else(|| format!("{key} {text:?} is not a valid port: use 1 to 65535"))
    };
    let (first, last) = match text.split_once('-') {
        Some((first, last)) => (number(first)?, number(last)?),
        None => (number(text)?, number(text)?),
    };
    if first > last {
        return Err(format!("{key} {text:?} is not a valid range: the lower port must be first"));
    }
    Ok(first..=last)
}

fn protocol(text: &str) -> Result<Protocol, String> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        "sctp" => Ok(Protocol::Sctp),
        _ => Err(format!("unknown protocol {text:?}: use tcp, udp or sctp")),
    }
}

fn mode(text: &str) -> Result<PublishMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "ingress" => Ok(PublishMode::Ingress),
        "host" => Ok(PublishMode::Host),
        _ => Err(format!("unknown mode {text:?}: use ingress or host")),
    }
}

/// The port in the format of lists: `*:8080->80/tcp`.
pub fn shown(port: &PublishedPort) -> String {
    let address = port.host_ip.map_or_else(|| "*".to_owned(), |ip| ip.to_string());
    format!("{address}:{}->{}/{}", port.published_port, port.target_port, port.protocol)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error, or each port as [`shown`], then `host` for that mode, `local` for `prefer-local`,
    /// and without a space its interface and name.
    fn outcome(text: &str) -> String {
        let show = |port: &PublishedPort| {
            let mut text = shown(port);
            if port.mode == PublishMode::Host {
                text += " host";
            }
            if port.prefer_local {
                text += " local";
            }
            format!("{text}{}{}", port.interface, port.name)
        };
        match ports(text) {
            Ok(ports) => ports.iter().map(show).collect::<Vec<_>>().join(" "),
            Err(problem) => problem,
        }
    }

    #[test]
    fn short_and_long_syntax_match_docker() {
        for (text, expected) in [
            ("80", "*:0->80/tcp"),
            ("8080:80", "*:8080->80/tcp"),
            ("8080:80/UDP", "*:8080->80/udp"),
            (":80/sctp", "*:0->80/sctp"),
            ("8000-8001:80-81", "*:8000->80/tcp *:8001->81/tcp"),
            ("80-81", "*:0->80/tcp *:0->81/tcp"),
            ("9100-9102:80", "*:9100->80/tcp *:9101->80/tcp *:9102->80/tcp"),
            ("127.0.0.1:8080:80", "127.0.0.1:8080->80/tcp"),
            ("127.0.0.1::53/udp", "127.0.0.1:0->53/udp"),
            ("[::1]:8080:80", "::1:8080->80/tcp"),
            ("::1:8080:80", "::1:8080->80/tcp"),
            ("0.0.0.0:8080:80", "0.0.0.0:8080->80/tcp"),
            ("[::]:8080:80", ":::8080->80/tcp"),
            ("target=80", "*:0->80/tcp"),
            ("published=8080,target=80,mode=host", "*:8080->80/tcp host"),
            (
                "published=1-2,target=3-4,protocol=udp,prefer-local",
                "*:1->3/udp local *:2->4/udp local",
            ),
            ("published=1,target=3,host-ip=2001:db8::1,interface=eth0", "2001:db8::1:1->3/tcpeth0"),
        ] {
            assert_eq!(outcome(text), expected, "{text}");
        }
    }

    #[test]
    fn invalid_ports_are_rejected() {
        for (text, expected) in [
            ("", "target \"\" is not a valid port: use 1 to 65535"),
            ("0", "target \"0\" is not a valid port: use 1 to 65535"),
            ("x:80", "published \"x\" is not a valid port: use 1 to 65535"),
            ("80:70000", "target \"70000\" is not a valid port: use 1 to 65535"),
            ("80/icmp", "unknown protocol \"icmp\": use tcp, udp or sctp"),
            (
                "1-3:1-2",
                "3 published ports for 2 container ports: the ranges must have the same length",
            ),
            ("1.2.3:80:80", "\"1.2.3\" is not a valid IP address"),
            ("localhost:80:80", "\"localhost\" is not a valid IP address"),
            ("3-1", "target \"3-1\" is not a valid range: the lower port must be first"),
            ("published=80", "target is required: use the container port, such as target=80"),
            ("target=80,mode=mesh", "unknown mode \"mesh\": use ingress or host"),
            ("target=80,host-ip=x", "host-ip \"x\" is not a valid IP address"),
            ("target=80,prefer-local=x", "prefer-local \"x\" must be true or false"),
        ] {
            assert_eq!(outcome(text), expected, "{text}");
        }
        assert!(outcome("target=80,color=red").contains("valid keys are target, published"));
    }
}
