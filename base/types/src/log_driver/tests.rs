//! Options of log drivers: their defaults, valid and invalid values, and inheritance from the node.

use super::*;

/// Parses `DRIVER KEY=VALUE...`.
fn driver(line: &str) -> LogDriver {
    let mut words = line.split(' ');
    let name = words.next().unwrap().to_owned();
    let options = words
        .map(|word| word.split_once('=').unwrap())
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    LogDriver { name, options: options.collect() }
}

fn parsed(line: &str) -> LogSettings {
    driver(line).parse().unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
fn files_have_limits() {
    let default_limits = Some((2 << 20, 5));
    // Each row expects the maximum size and number of the files, or `None` for no files.
    for (line, expected) in [
        ("json-file", default_limits),
        ("local", default_limits),
        ("json-file max-size=10m max-file=3", Some((10 << 20, 3))),
        ("journald", default_limits),
        ("syslog cache-max-size=1k cache-max-file=1", Some((1024, 1))),
        ("journald cache-disabled=true", None),
        ("none", None),
    ] {
        let files = parsed(line).files.map(|files| (files.size_max, files.count_max));
        assert_eq!(files, expected, "{line}");
    }
    let is_compressed = |line| parsed(line).files.unwrap().compress;
    assert!(is_compressed("json-file compress=true"));
    assert!(is_compressed("syslog cache-compress=true"));
    assert!(!is_compressed("local compress=false"));
}

#[test]
fn labels_and_variables_are_selected_by_name_or_pattern() {
    let settings = parsed("local labels=a,b env=C");
    let selected = |selector: &DetailSelector| {
        let names = ["a", "b", "C", "com.a", "team.x"].into_iter();
        names.filter(|name| selector.selects(name)).collect::<Vec<_>>()
    };
    assert_eq!(selected(&settings.labels), ["a", "b"]);
    assert_eq!(selected(&settings.env), ["C"]);
    let by_pattern = parsed("journald labels=C labels-regex=^(com|team)\\. env-regex=a");
    assert_eq!(selected(&by_pattern.labels), ["C", "com.a", "team.x"]);
    assert_eq!(selected(&by_pattern.env), ["a", "com.a", "team.x"]);
}

#[test]
fn tag_and_buffer_are_parsed() {
    let settings = parsed("local tag=x mode=non-blocking max-buffer-size=4m");
    assert_eq!(settings.tag.as_deref(), Some("x"));
    assert_eq!(settings.buffer_bytes, Some(4 << 20));
    assert_eq!(parsed("journald mode=non-blocking").buffer_bytes, Some(BUFFER_DEFAULT));
    assert_eq!(parsed("journald mode=blocking").buffer_bytes, None);
}

#[test]
fn syslog_options_are_parsed_or_have_defaults() {
    let udp = |host: &str, port| SyslogAddress::Udp(host.to_owned(), port);
    let tcp = |host: &str, port| SyslogAddress::Tcp(host.to_owned(), port);
    let unix = |path: &str| SyslogAddress::Unix(path.to_owned());
    let tls = |options| SyslogAddress::Tls("logs.example".to_owned(), 6514, options);
    // Facilities by number: 0 is `kern`, 3 the default `daemon`, and 23 `local7`.
    for (line, address, facility, format) in [
        ("syslog", unix("/dev/log"), 3, SyslogFormat::Rfc3164),
        (
            "syslog syslog-address=udp://logs.example syslog-facility=local7 syslog-format=rfc5424",
            udp("logs.example", 514),
            23,
            SyslogFormat::Rfc5424,
        ),
        (
            "syslog syslog-address=tcp://[fd00::1]:1514 syslog-facility=0 \
             syslog-format=rfc5424micro",
            tcp("fd00::1", 1514),
            0,
            SyslogFormat::Rfc5424Micro,
        ),
        (
            "syslog syslog-address=tcp+tls://logs.example:6514",
            tls(SyslogTls::default()),
            3,
            SyslogFormat::Rfc3164,
        ),
        (
            "syslog syslog-address=tcp+tls://logs.example:6514 syslog-tls-ca-cert=/ca \
             syslog-tls-cert=/c syslog-tls-key=/k syslog-tls-skip-verify=true",
            tls(SyslogTls {
                ca: Some("/ca".to_owned()),
                client: Some(("/c".to_owned(), "/k".to_owned())),
                skip_verify: true,
            }),
            3,
            SyslogFormat::Rfc3164,
        ),
        ("syslog syslog-address=unixgram:///run/log", unix("/run/log"), 3, SyslogFormat::Rfc3164),
    ] {
        let expected = LogReceiver::Syslog { address, facility, format };
        assert_eq!(parsed(line).receiver, Some(expected), "{line}");
    }
}

#[test]
fn invalid_options_are_explained() {
    // Each line has a driver with its options and, after the first ": ", a part of the error.
    let rows = r#"
fluentd a=b: Name: "fluentd" is not a log driver: use json-file, local, journald, syslog, none
none tag=x: Options["tag"]: the log driver none has no options
json-file size=1m: Options["size"]: is not an option of the log driver json-file: use max-size, max-file, compress, mode,
json-file compress=yes: "yes" is not true or false
local compress=true max-file=1: only complete files are compressed: set max-file to 2 or more
local labels-regex=(: Options["labels-regex"]: "(" is not a valid regular expression
json-file syslog-address=x: is not an option
journald max-size=1m: is not an option
json-file max-size=10x: Options["max-size"]: "10x" is not a valid size: it must be a size like
json-file max-size=0: must be at least 1k
json-file max-file=0: "0" is not a number from 1 to 1000
local mode=fast: "fast" is not a mode: use blocking or non-blocking
local max-buffer-size=1m: requires the option mode=non-blocking
local mode=non-blocking max-buffer-size=2g: must be at most 1g
syslog syslog-facility=nope: "nope" is not a facility
syslog syslog-facility=24: "24" is not a facility
syslog syslog-format=json: use rfc3164, rfc5424 or rfc5424micro
syslog syslog-address=tls://a: use udp://HOST[:PORT], tcp://HOST[:PORT], tcp+tls://HOST[:PORT]
syslog syslog-address=tcp://a syslog-tls-ca-cert=/ca: requires a syslog-address that starts with tcp+tls://
syslog syslog-address=tcp+tls://a syslog-tls-ca-cert=ca.pem: "ca.pem" is not an absolute path
syslog syslog-address=tcp+tls://a syslog-tls-cert=/c: Options["syslog-tls-cert"]: it requires syslog-tls-key
syslog syslog-address=tcp+tls://a syslog-tls-key=/k: it requires syslog-tls-cert
syslog syslog-address=tcp+tls://a syslog-tls-skip-verify=1: "1" is not true or false
syslog syslog-address=udp://: is not an address
syslog syslog-address=udp://fd00::1: is not an address
syslog syslog-address=unix://log: is not an address
journald cache-disabled=1: "1" is not true or false"#;
    for row in rows.trim().lines() {
        let (line, expected) = row.split_once(": ").unwrap();
        let error = driver(line).parse().unwrap_err().to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn options_of_the_node_are_defaults_of_the_same_driver() {
    let node = driver("local max-size=1m max-file=2");
    assert_eq!(LogDriver::of_task(None, &node), node);
    let same_driver = driver("local max-file=9");
    let merged = driver("local max-size=1m max-file=9");
    assert_eq!(LogDriver::of_task(Some(&same_driver), &node), merged);
    let other_driver = driver("json-file");
    assert_eq!(LogDriver::of_task(Some(&other_driver), &node), other_driver);
    // A task that selects a server without TLS inherits no TLS options.
    let syslog_node = driver("syslog syslog-address=tcp+tls://a syslog-tls-ca-cert=/ca");
    for (task, merged) in [
        ("syslog", "syslog syslog-address=tcp+tls://a syslog-tls-ca-cert=/ca"),
        ("syslog syslog-address=udp://b", "syslog syslog-address=udp://b"),
    ] {
        assert_eq!(LogDriver::of_task(Some(&driver(task)), &syslog_node), driver(merged));
    }
}
