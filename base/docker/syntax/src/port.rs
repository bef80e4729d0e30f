//! Parses `--publish` and `--expose` as Docker does, and shows ports in lists. `--publish` is
//! `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` with port ranges, or comma-separated keys.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use types::network::{Protocol, PublishMode, PublishedPort};

use super::csv;

/// Parses the ports of one flag. A published port of 0 means that one is assigned later.
pub fn ports(text: &str) -> Result<Vec<PublishedPort>, String> {
    if text.contains('=') { parse_long_syntax(text) } else { parse_short_syntax(text) }
}

fn parse_short_syntax(text: &str) -> Result<Vec<PublishedPort>, String> {
    let (mapping, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (host_part, target) = mapping.rsplit_once(':').unwrap_or(("", mapping));
    let (address, published) = host_part.rsplit_once(':').unwrap_or(("", host_part));
    let template = PublishedPort {
        protocol: parse_protocol(protocol)?,
        host_ip: parse_address(address)?,
        ..PublishedPort::default()
    };
    expand(published, target, &template)
}

/// Parses `--expose`, a port or range with an optional protocol, into texts like `80/tcp`.
pub fn exposed(text: &str) -> Result<Vec<String>, String> {
    if text.contains(':') {
        return Err("it must be PORT[-PORT][/PROTOCOL]".to_owned());
    }
    let ports = parse_short_syntax(text)?.into_iter();
    Ok(ports.map(|port| format!("{}/{}", port.target_port, port.protocol)).collect())
}

/// Parses a node's address. `None` means all addresses, `0.0.0.0` and `::` those of one family.
fn parse_address(text: &str) -> Result<Option<IpAddr>, String> {
    let in_brackets = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    match in_brackets.unwrap_or(text) {
        "" => Ok(None),
        ip => ip.parse().map(Some).map_err(|_| format!("{text:?} is not a valid IP address")),
    }
}

fn parse_long_syntax(text: &str) -> Result<Vec<PublishedPort>, String> {
    let mut template = PublishedPort::default();
    let mut published = String::new();
    let mut target = None;
    for field in csv::fields(text)? {
        let (written_key, value) = field.split_once('=').unwrap_or((&field, ""));
        let key = written_key.trim().to_ascii_lowercase();
        match (key.as_str(), value.trim()) {
            ("prefer-local", "" | "true" | "1") => template.prefer_local = true,
            ("prefer-local", "false" | "0") => template.prefer_local = false,
            ("prefer-local", other) => {
                return Err(format!("prefer-local {other:?} must be true or false"));
            }
            (_, "") => return Err(format!("invalid field {field:?}: it must be key=value")),
            ("target", value) => target = Some(value.to_owned()),
            ("published", value) => value.clone_into(&mut published),
            ("protocol", value) => template.protocol = parse_protocol(value)?,
            ("mode", value) => template.mode = parse_mode(value)?,
            ("host-ip", value) => {
                template.host_ip =
                    parse_address(value).map_err(|problem| format!("host-ip {problem}"))?;
            }
            ("interface", value) => value.clone_into(&mut template.interface),
            ("name", value) => value.clone_into(&mut template.name),
            (_, _) => {
                return Err(format!(
                    "unexpected key {key:?}: valid keys are target, published, protocol, mode, host-ip, \
                     interface, prefer-local and name"
                ));
            }
        }
    }
    let target = target.ok_or("target is required: use the container port, such as target=80")?;
    expand(&published, &target, &template)
}

/// Returns a port for each number of the ranges, which must have the same length. Several published
/// ports can lead to a single container port. If `published` is empty, all are assigned later.
fn expand(
    published: &str,
    target: &str,
    template: &PublishedPort,
) -> Result<Vec<PublishedPort>, String> {
    let targets = parse_range("target", target)?;
    let published = match published {
        "" | "0" => None,
        text => Some(parse_range("published", text)?),
    };
    let count = published.as_ref().map_or(targets.len(), ExactSizeIterator::len);
    if targets.len() != 1 && targets.len() != count {
        return Err(format!(
            "{count} published ports for {} container ports: the ranges must have the same length",
            targets.len()
        ));
    }
    // Without a published range, each port gets 0. `cycle` repeats a single target.
    let published_ports = published.into_iter().flatten().chain(std::iter::repeat(0));
    let port = |(target_port, published_port)| PublishedPort {
        target_port,
        published_port,
        ..template.clone()
    };
    Ok(targets.cycle().zip(published_ports).take(count).map(port).collect())
}

/// Parses `PORT` or `FIRST-LAST`. `role` names the value in errors.
fn parse_range(role: &str, text: &str) -> Result<RangeInclusive<u16>, String> {
    let number = |text: &str| {
        let number = text.trim().parse::<u16>().ok().filter(|number| *number > 0);
        number.ok_or_else(|| format!("{role} {text:?} is not a valid port: use 1 to 65535"))
    };
    let (first_text, last_text) = text.split_once('-').unwrap_or((text, text));
    let first = number(first_text)?;
    let last = number(last_text)?;
    if first > last {
        return Err(format!("{role} {text:?} is not a valid range: the lower port must be first"));
    }
    Ok(first..=last)
}

fn parse_protocol(text: &str) -> Result<Protocol, String> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        "sctp" => Ok(Protocol::Sctp),
        _ => Err(format!("unknown protocol {text:?}: use tcp, udp or sctp")),
    }
}

fn parse_mode(text: &str) -> Result<PublishMode, String> {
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
    /// and its interface and name.
    fn outcome(text: &str) -> String {
        let show = |port: &PublishedPort| {
            let mut text = shown(port);
            if port.mode == PublishMode::Host {
                text += " host";
            }
            if port.prefer_local {
                text += " local";
            }
            format!("{text} {} {}", port.interface, port.name).trim_end().to_owned()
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
            (
                "published=1,target=3,host-ip=2001:db8::1,interface=eth0",
                "2001:db8::1:1->3/tcp eth0",
            ),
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
