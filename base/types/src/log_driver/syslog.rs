//! Options of the driver `syslog`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{LogDriverError, LogReceiver, option_error, parse_boolean};

pub(super) const OPTIONS: [&str; 3] = ["syslog-address", "syslog-facility", "syslog-format"];
pub(super) const TLS_OPTIONS: [&str; 4] =
    ["syslog-tls-ca-cert", "syslog-tls-cert", "syslog-tls-key", "syslog-tls-skip-verify"];

/// Start of addresses of servers with TLS.
const TLS_SCHEME: &str = "tcp+tls://";

/// Default port of servers, as in Docker.
const PORT_DEFAULT: u16 = 514;

/// The facility `daemon`.
const FACILITY_DEFAULT: usize = 3;

/// Facilities by number.
const FACILITIES: [&str; 24] = [
    "kern",
    "user",
    "mail",
    "daemon",
    "auth",
    "syslog",
    "lpr",
    "news",
    "uucp",
    "cron",
    "authpriv",
    "ftp",
    "ntp",
    "security",
    "console",
    "solaris-cron",
    "local0",
    "local1",
    "local2",
    "local3",
    "local4",
    "local5",
    "local6",
    "local7",
];

/// Address of a syslog server: the path of a socket, or a host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyslogAddress {
    Unix(String),
    Udp(String, u16),
    Tcp(String, u16),
    Tls(String, u16, SyslogTls),
}

/// TLS settings for a syslog server. All paths are absolute paths on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyslogTls {
    /// File with trusted CA certificates; `None` means those of the node.
    pub ca: Option<String>,
    /// Files with the certificate of the client and its key.
    pub client: Option<(String, String)>,
    /// Whether any certificate of the server is accepted.
    pub skip_verify: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyslogFormat {
    Rfc3164,
    Rfc5424,
    /// RFC 5424 with microseconds.
    Rfc5424Micro,
}

/// Whether the server uses TLS, by the address in the options of the task, or else of the node.
pub(super) fn has_tls(task: &BTreeMap<String, String>, node: &BTreeMap<String, String>) -> bool {
    let [address_key, ..] = OPTIONS;
    let address = task.get(address_key).or_else(|| node.get(address_key));
    address.is_some_and(|address| address.starts_with(TLS_SCHEME))
}

/// Whether an option only applies to servers with TLS.
pub(super) fn is_tls_option(key: &str) -> bool {
    TLS_OPTIONS.contains(&key)
}

pub(super) fn receiver(options: &BTreeMap<String, String>) -> Result<LogReceiver, LogDriverError> {
    let [address_key, facility_key, format_key] = OPTIONS;
    let text = |key| options.get(key).map(String::as_str);
    let facility = match text(facility_key) {
        None => FACILITY_DEFAULT,
        Some(name) => {
            let number = FACILITIES
                .iter()
                .position(|known| *known == name)
                .or_else(|| name.parse().ok())
                .filter(|number| *number < FACILITIES.len());
            let problem = || {
                let names = FACILITIES.join(", ");
                format!("{name:?} is not a facility: use a number below 24, or {names}")
            };
            number.ok_or_else(|| option_error(facility_key, problem()))?
        }
    };
    let format = match text(format_key) {
        None | Some("rfc3164") => SyslogFormat::Rfc3164,
        Some("rfc5424") => SyslogFormat::Rfc5424,
        Some("rfc5424micro") => SyslogFormat::Rfc5424Micro,
        Some(other) => {
            let problem =
                format!("{other:?} is not a format: use rfc3164, rfc5424 or rfc5424micro");
            return Err(option_error(format_key, problem));
        }
    };
    let address_text = text(address_key).unwrap_or("unix:///dev/log");
    let problem = || {
        format!(
            "{address_text:?} is not an address: use udp://HOST[:PORT], tcp://HOST[:PORT], \
             tcp+tls://HOST[:PORT], unix:///PATH or unixgram:///PATH"
        )
    };
    let server = parse_address(address_text).ok_or_else(|| option_error(address_key, problem()))?;
    let tls_option = TLS_OPTIONS.iter().find(|key| options.contains_key(**key));
    let address = match (server, tls_option) {
        (SyslogAddress::Tls(host, port, _), _) => SyslogAddress::Tls(host, port, tls(options)?),
        // Otherwise logs would be sent in plaintext although the user expects TLS.
        (_, Some(key)) => {
            let problem = format!("it requires a {address_key} that starts with {TLS_SCHEME}");
            return Err(option_error(key, problem));
        }
        (server, None) => server,
    };
    let facility = u8::try_from(facility).expect("there are only 24 facilities");
    Ok(LogReceiver::Syslog { address, facility, format })
}

fn tls(options: &BTreeMap<String, String>) -> Result<SyslogTls, LogDriverError> {
    let [ca_option, cert_option, key_option, skip_verify_option] = TLS_OPTIONS;
    let path = |name: &str| match options.get(name) {
        Some(path) if !path.starts_with('/') || path.contains('\0') => {
            let problem = format!("{path:?} is not an absolute path of a file on the node");
            Err(option_error(name, problem))
        }
        path => Ok(path.cloned()),
    };
    let client = match (path(cert_option)?, path(key_option)?) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) => None,
        (Some(_), None) => {
            return Err(option_error(cert_option, format!("it requires {key_option}")));
        }
        (None, Some(_)) => {
            return Err(option_error(key_option, format!("it requires {cert_option}")));
        }
    };
    Ok(SyslogTls {
        ca: path(ca_option)?,
        client,
        skip_verify: parse_boolean(options, skip_verify_option)?,
    })
}

fn parse_address(text: &str) -> Option<SyslogAddress> {
    let (scheme, rest) = text.split_once("://")?;
    if matches!(scheme, "unix" | "unixgram") {
        let is_path = rest.starts_with('/') && !rest.contains('\0');
        return is_path.then(|| SyslogAddress::Unix(rest.to_owned()));
    }
    // The colons of an IPv6 address are in brackets, and separate no port.
    let (host, port) = match rest.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port.parse().ok()?),
        _ => (rest, PORT_DEFAULT),
    };
    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let host = match ipv6 {
        Some(address) => address.parse::<std::net::Ipv6Addr>().ok()?.to_string(),
        None if !host.is_empty() && host.bytes().all(is_host_byte) => host.to_owned(),
        None => return None,
    };
    match scheme {
        "udp" => Some(SyslogAddress::Udp(host, port)),
        "tcp" => Some(SyslogAddress::Tcp(host, port)),
        "tcp+tls" => Some(SyslogAddress::Tls(host, port, SyslogTls::default())),
        _ => None,
    }
}
