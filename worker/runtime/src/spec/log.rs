//! Destinations of the output of a container.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use types::log_driver::{LogFiles, SyslogFormat, SyslogTls};

/// Options for writing a container's logs. Running shims fix this format, in which
/// zero and empty texts stand for absent values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogOptions {
    /// Maximum size of a log file in bytes.
    pub file_bytes_max: u64,
    /// Maximum number of files; the oldest ones are removed. With zero, no log files are written.
    pub files_max: u32,
    /// Whether rotated files are compressed.
    pub compress: bool,
    /// A log server, such as syslog or journald, that receives the logs in addition to the files.
    pub receiver: Option<LogReceiver>,
    /// Size in bytes of the buffer for output that cannot be written immediately. If it is full,
    /// further output is dropped. With `None`, the container blocks until its output is written.
    pub buffer_bytes: Option<u64>,
}

impl Default for LogOptions {
    fn default() -> Self {
        let files = LogFiles::default();
        Self {
            file_bytes_max: files.size_max,
            files_max: files.count_max,
            compress: files.compress,
            receiver: None,
            buffer_bytes: None,
        }
    }
}

/// A log server that receives the output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReceiver {
    pub address: LogAddress,
    pub format: LogFormat,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogAddress {
    /// Path of a Unix datagram or stream socket.
    Unix(PathBuf),
    Udp(SocketAddr),
    Tcp(SocketAddr),
    /// A TCP port with TLS.
    Tls {
        address: SocketAddr,
        /// Name or address in the certificate of the server.
        host: String,
        /// The files with certificates, and whether the server is verified.
        options: SyslogTls,
    },
}

/// Format of the messages to a [`LogReceiver`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// The native protocol of journald.
    Journald {
        /// Names and values that are part of each message.
        fields: Vec<(String, String)>,
    },
    Syslog {
        /// The version of the message format: RFC 3164 or RFC 5424.
        version: SyslogFormat,
        /// The syslog facility code, such as 3 for `daemon`.
        facility: u8,
        /// Name of this machine. Empty for a server on the same machine, which knows it.
        hostname: String,
        /// Name of the container.
        tag: String,
    },
}
