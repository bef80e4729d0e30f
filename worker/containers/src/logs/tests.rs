//! Conversion of log records to lines.

use super::*;

fn record(timestamp_ns: u64, stream: Stream, partial: bool, text: &[u8]) -> Record {
    Record {
        timestamp_ns,
        stream,
        partial,
        text: text.to_vec(),
    }
}

fn selected(options: LogOptions, records: &[Record]) -> Vec<(u64, LogStreamName, String)> {
    let mut lines = Lines::new(options, Labels::new());
    let mut selected: Vec<LogLine> = Vec::new();
    for record in records {
        selected.extend(lines.take(record.clone()));
    }
    selected.extend(lines.finish());
    let shown = selected.into_iter().map(|line| {
        let text = String::from_utf8(line.text).unwrap();
        (line.timestamp.0, line.stream, text)
    });
    shown.collect()
}

#[test]
fn parts_of_a_line_are_joined_per_stream() {
    use LogStreamName::{Stderr, Stdout};
    let records = [
        record(1, Stream::Stdout, true, b"a"),
        record(2, Stream::Stderr, false, b"x"),
        record(3, Stream::Stdout, true, b"b"),
        record(4, Stream::Notice, false, b"lost"),
        // The start of a log file, which a daemon of an earlier version must ignore.
        record(0, Stream::Notice, true, &[0; 8]),
        record(5, Stream::Stdout, false, b"c"),
        record(6, Stream::Stderr, true, b"cut"),
    ];
    let line = |at: u64, stream: LogStreamName, text: &str| (at, stream, text.to_owned());
    let expected = [
        line(2, Stderr, "x"),
        line(4, Stderr, "lost"),
        line(1, Stdout, "abc"),
        line(6, Stderr, "cut"),
    ];
    assert_eq!(selected(LogOptions::default(), &records), expected);
    let only = |stdout| LogOptions {
        stdout,
        stderr: !stdout,
        ..LogOptions::default()
    };
    assert_eq!(selected(only(true), &records), [line(1, Stdout, "abc")]);
    let expected = [
        line(2, Stderr, "x"),
        line(4, Stderr, "lost"),
        line(6, Stderr, "cut"),
    ];
    assert_eq!(selected(only(false), &records), expected);
}

#[test]
fn endless_line_is_split() {
    let piece = vec![b'x'; 16 << 10];
    let records: Vec<Record> = (0..10)
        .map(|at| record(at, Stream::Stdout, true, &piece))
        .collect();
    let lengths: Vec<usize> = selected(LogOptions::default(), &records)
        .iter()
        .map(|(_, _, text)| text.len())
        .collect();
    assert_eq!(lengths, [LINE_BYTES_MAX, LINE_BYTES_MAX, 2 * piece.len()]);
}
