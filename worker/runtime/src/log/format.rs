//! Messages for journald and syslog servers.

use types::Timestamp;
use types::log_driver::SyslogFormat;

use super::record::{Header, LineEnd, Stream};
use crate::spec::{LogAddress, LogFormat, LogReceiver};
use crate::syscall::local_time;

/// Severities of syslog, which journald calls priorities.
const ERROR: u8 = 3;
const INFORMATION: u8 = 6;

/// Longest name of an application in RFC 5424.
const APP_NAME_MAX: usize = 48;
/// Longest hostname in RFC 5424.
const HOSTNAME_MAX: usize = 255;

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
                let tag = header_field(tag, APP_NAME_MAX);
                let is_local = matches!(receiver.address, LogAddress::Unix(_));
                let hostname = header_field(hostname, HOSTNAME_MAX);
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
            Stream::Stdout => INFORMATION,
            Stream::Stderr | Stream::Notice => ERROR,
        };
        let seconds = header.timestamp_ns / 1_000_000_000;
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
                let priority = facility * 8 + severity;
                let start = match version {
                    SyslogFormat::Rfc3164 => {
                        let [month, day, hour, minute, second] = local_time(seconds);
                        // Months count from 0.
                        let month_index = usize::try_from(month).unwrap_or(0);
                        let month = MONTHS.get(month_index).unwrap_or(&MONTHS[0]);
                        format!(
                            "<{priority}>{month} {day:>2} {hour:02}:{minute:02}:{second:02} {origin}"
                        )
                    }
                    SyslogFormat::Rfc5424 => {
                        format!("<{priority}>1 {} {origin}", Timestamp::from_secs(seconds))
                    }
                    SyslogFormat::Rfc5424Micro => {
                        let time = Timestamp(header.timestamp_ns / 1000 * 1000);
                        format!("<{priority}>1 {time} {origin}")
                    }
                };
                message.extend_from_slice(start.as_bytes());
                message.extend_from_slice(text);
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

/// Makes a text a valid field of a syslog header: at most `max` printable ASCII characters without
/// spaces, or `-` if it is empty.
fn header_field(text: &str, max: usize) -> String {
    let printable = |c: char| if c.is_ascii_graphic() { c } else { '_' };
    match text {
        "" => "-".to_owned(),
        text => text.chars().take(max).map(printable).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Noon in UTC, with a fraction.
    const TIME_NS: u64 = 1_700_049_600_123_456_789;

    /// Encodes a line of the process with PID 7. Without a `server`, it is for the local socket.
    fn message(format: LogFormat, server: Option<&str>, stream: Stream, text: &str) -> String {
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
        let [month, day, hour, ..] = local_time(TIME_NS / 1_000_000_000);
        assert_eq!(month, 10, "November, counted from 0");
        let time = format!("Nov {day:>2} {hour:02}:00:00");
        let remote = Some("10.0.0.1:514");
        // The priority is 8 * facility + severity: 30 for standard output, 27 for standard error.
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
            assert_eq!(message(format, server, stream, "hello"), format!("{header} hello"));
        }
    }

    #[test]
    fn journald_fields_with_line_breaks_have_a_length() {
        let fields = [("A", "1"), ("B", "x\ny")];
        let format = LogFormat::Journald {
            fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
        };
        let expected = "A=1\nB\n\u{3}\0\0\0\0\0\0\0x\ny\nPRIORITY=3\n\
             SYSLOG_TIMESTAMP=2023-11-15T12:00:00.123456789Z\nMESSAGE=oops\n";
        assert_eq!(message(format, None, Stream::Stderr, "oops"), expected);
    }
}
