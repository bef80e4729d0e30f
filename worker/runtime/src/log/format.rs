//! Messages for journald and syslog servers.

use types::Timestamp;
use types::log_driver::SyslogFormat;

use super::record::{Header, LineEnd, Stream};
use crate::spec::{LogAddress, LogFormat, LogReceiver};
use crate::syscall::local_time;

/// Severities of syslog, which journald calls priorities.
const SEVERITY_ERROR: u8 = 3;
const SEVERITY_INFORMATION: u8 = 6;

// Longest name of an application and longest hostname in RFC 5424.
const APP_NAME_CHARS_MAX: usize = 48;
const HOSTNAME_CHARS_MAX: usize = 255;

const NS_PER_SECOND: u64 = 1_000_000_000;
const NS_PER_MICROSECOND: u64 = 1000;

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Converts records to messages.
#[derive(Debug)]
pub(super) enum Encoder {
    Journald {
        /// Encoded fields that are part of each message.
        fields: Vec<u8>,
    },
    Syslog {
        version: SyslogFormat,
        facility: u8,
        /// The header fields between the time and the message: hostname, tag and PID.
        origin: String,
        /// Whether each message on a stream starts with its size (RFC 5425).
        is_octet_counted: bool,
    },
}

impl Encoder {
    pub(super) fn new(receiver: &LogReceiver, pid: i32) -> Self {
        match &receiver.format {
            LogFormat::Journald { fields } => {
                let mut encoded = Vec::new();
                for (name, value) in fields {
                    add_field(&mut encoded, name, value.as_bytes());
                }
                Self::Journald { fields: encoded }
            }
            LogFormat::Syslog { version, facility, hostname, tag } => {
                let tag = header_field(tag, APP_NAME_CHARS_MAX);
                let is_local = matches!(receiver.address, LogAddress::Unix(_));
                let hostname = header_field(hostname, HOSTNAME_CHARS_MAX);
                let origin = match version {
                    // Servers on the same machine expect no hostname.
                    SyslogFormat::Rfc3164 if is_local => format!("{tag}[{pid}]: "),
                    SyslogFormat::Rfc3164 => format!("{hostname} {tag}[{pid}]: "),
                    SyslogFormat::Rfc5424 | SyslogFormat::Rfc5424Micro => {
                        // The dashes omit the message ID and the structured data.
                        format!("{hostname} {tag} {pid} - - ")
                    }
                };
                let is_tls = matches!(receiver.address, LogAddress::Tls { .. });
                Self::Syslog {
                    version: *version,
                    facility: *facility,
                    origin,
                    is_octet_counted: is_tls && *version != SyslogFormat::Rfc3164,
                }
            }
        }
    }

    /// Appends the message for a record, without the framing that [`Self::delimit`] adds.
    pub(super) fn encode(&self, header: &Header, text: &[u8], message: &mut Vec<u8>) {
        let severity = match header.stream {
            Stream::Stdout => SEVERITY_INFORMATION,
            Stream::Stderr | Stream::Notice => SEVERITY_ERROR,
        };
        match self {
            Self::Journald { fields } => {
                message.extend_from_slice(fields);
                add_field(message, "PRIORITY", severity.to_string().as_bytes());
                let time = Timestamp(header.timestamp_ns).to_string();
                add_field(message, "SYSLOG_TIMESTAMP", time.as_bytes());
                if header.end == LineEnd::Continued {
                    add_field(message, "CONTAINER_PARTIAL_MESSAGE", b"true");
                }
                add_field(message, "MESSAGE", text);
            }
            Self::Syslog { version, facility, origin, .. } => {
                // Syslog's priority has the severity in its three low bits.
                let start = syslog_start(*version, facility * 8 + severity, header.timestamp_ns);
                for part in [start.as_bytes(), b" ", origin.as_bytes(), text] {
                    message.extend_from_slice(part);
                }
            }
        }
    }

    /// Separates a message from the next one on a stream.
    pub(super) fn delimit(&self, message: &mut Vec<u8>) {
        match self {
            Self::Syslog { is_octet_counted: true, .. } => {
                let size = format!("{} ", message.len());
                message.splice(..0, size.into_bytes());
            }
            Self::Syslog { .. } | Self::Journald { .. } => message.push(b'\n'),
        }
    }
}

/// The priority and the time of a syslog message. In RFC 5424, the version 1 is between them.
fn syslog_start(format: SyslogFormat, priority: u8, timestamp_ns: u64) -> String {
    let seconds = timestamp_ns / NS_PER_SECOND;
    match format {
        SyslogFormat::Rfc3164 => {
            let libc::tm { tm_mon, tm_mday, tm_hour, tm_min, tm_sec, .. } = local_time(seconds);
            let month = MONTHS[usize::try_from(tm_mon).expect("months are 0 to 11")];
            format!("<{priority}>{month} {tm_mday:>2} {tm_hour:02}:{tm_min:02}:{tm_sec:02}")
        }
        SyslogFormat::Rfc5424 => format!("<{priority}>1 {}", Timestamp::from_secs(seconds)),
        SyslogFormat::Rfc5424Micro => {
            let whole_microseconds = Timestamp(timestamp_ns - timestamp_ns % NS_PER_MICROSECOND);
            format!("<{priority}>1 {whole_microseconds}")
        }
    }
}

/// Adds a field in the native protocol of journald. A value with line breaks needs its length.
fn add_field(message: &mut Vec<u8>, name: &str, value: &[u8]) {
    message.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        message.push(b'\n');
        message.extend_from_slice(&(value.len() as u64).to_le_bytes());
    } else {
        message.push(b'=');
    }
    message.extend_from_slice(value);
    message.push(b'\n');
}

/// Makes a valid field of a syslog header from the first `max` characters of a text. Spaces and all
/// that are not printable ASCII become `_`. An empty text becomes `-`.
fn header_field(text: &str, max: usize) -> String {
    let sanitize = |character: char| if character.is_ascii_graphic() { character } else { '_' };
    match text {
        "" => "-".to_owned(),
        text => text.chars().take(max).map(sanitize).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Noon in UTC, with a fraction.
    const TIME_NS: u64 = 1_700_049_600_123_456_789;

    /// Encodes a line of the process with PID 7. Without a `server`, it is for the local socket.
    fn encode(format: LogFormat, server: Option<&str>, stream: Stream, text: &str) -> String {
        let address = match server {
            None => LogAddress::Unix("/dev/log".into()),
            Some(address) => LogAddress::Udp(address.parse().unwrap()),
        };
        let header =
            Header { text_bytes: text.len(), stream, end: LineEnd::Newline, timestamp_ns: TIME_NS };
        let mut message = Vec::new();
        let encoder = Encoder::new(&LogReceiver { address, format }, 7);
        encoder.encode(&header, text.as_bytes(), &mut message);
        String::from_utf8(message).unwrap()
    }

    #[test]
    fn syslog_messages_have_the_format_of_their_rfc() {
        use Stream::{Stderr, Stdout};
        use SyslogFormat::{Rfc3164, Rfc5424, Rfc5424Micro};
        let libc::tm { tm_mon, tm_mday, tm_hour, tm_min, .. } = local_time(TIME_NS / NS_PER_SECOND);
        assert_eq!(tm_mon, 10, "November, counted from 0");
        let time = format!("Nov {tm_mday:>2} {tm_hour:02}:{tm_min:02}:00");
        let remote = Some("10.0.0.1:514");
        // With the facility 3 (daemon), standard output has the priority 30, standard error 27.
        for (version, server, stream, tag, header) in [
            (Rfc3164, None, Stdout, "web", format!("<30>{time} web[7]:")),
            (Rfc3164, remote, Stderr, "a b\n", format!("<27>{time} m1 a_b_[7]:")),
            (Rfc5424, remote, Stdout, "web", "<30>1 2023-11-15T12:00:00Z m1 web 7 - -".into()),
            (Rfc5424Micro, None, Stdout, "", "<30>1 2023-11-15T12:00:00.123456Z m1 - 7 - -".into()),
        ] {
            let format = LogFormat::Syslog {
                version,
                facility: 3,
                hostname: "m1".to_owned(),
                tag: tag.to_owned(),
            };
            assert_eq!(encode(format, server, stream, "hello"), format!("{header} hello"));
        }
    }

    #[test]
    fn journald_fields_with_line_breaks_have_a_length() {
        let fields = [("A", "1"), ("B", "x\ny")];
        let format = LogFormat::Journald {
            fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
        };
        // The value of `B` follows its length, 3, in eight little-endian bytes.
        let expected = "A=1\nB\n\u{3}\0\0\0\0\0\0\0x\ny\nPRIORITY=3\n\
             SYSLOG_TIMESTAMP=2023-11-15T12:00:00.123456789Z\nMESSAGE=oops\n";
        assert_eq!(encode(format, None, Stream::Stderr, "oops"), expected);
    }
}
