//! Conversion of log records to lines.

use super::*;

fn record(timestamp_ns: u64, stream: Stream, end: LineEnd, text: &[u8]) -> Record {
    Record { timestamp_ns, stream, end, text: text.to_vec() }
}

/// The timestamp, stream and text of each line that `options` select from the records.
fn selected_lines(options: LogOptions, records: &[Record]) -> Vec<(u64, LogStreamName, String)> {
    let mut joiner = LineJoiner::new(options, Labels::new());
    let mut lines: Vec<LogLine> =
        records.iter().filter_map(|record| joiner.push(record.clone())).collect();
    lines.extend(joiner.finish());
    let text = |line: &LogLine| String::from_utf8(line.text.clone()).unwrap();
    lines.iter().map(|line| (line.timestamp.0, line.stream, text(line))).collect()
}

#[test]
fn parts_of_a_line_are_joined_per_selected_stream() {
    use LogStreamName::{Stderr, Stdout};
    let records = [
        record(1, Stream::Stdout, LineEnd::Continued, b"a"),
        record(2, Stream::Stderr, LineEnd::Newline, b"x"),
        record(3, Stream::Stdout, LineEnd::Continued, b"b"),
        // Notices of the shim are shown as lines of stderr.
        record(4, Stream::Notice, LineEnd::Newline, b"lost"),
        // Each log file begins with such a header (the size of earlier files), which is not shown.
        record(0, Stream::Notice, LineEnd::Continued, &[0; 8]),
        record(5, Stream::Stdout, LineEnd::Newline, b"c"),
        record(6, Stream::Stderr, LineEnd::Continued, b"cut"),
    ];
    let line = |at: u64, stream: LogStreamName, text: &str| (at, stream, text.to_owned());
    let expected = [
        line(2, Stderr, "x"),
        line(4, Stderr, "lost"),
        line(1, Stdout, "abc"),
        line(6, Stderr, "cut"),
    ];
    assert_eq!(selected_lines(LogOptions::default(), &records), expected);
    let only_stdout = LogOptions { stderr: false, ..LogOptions::default() };
    let only_stderr = LogOptions { stdout: false, ..LogOptions::default() };
    assert_eq!(selected_lines(only_stdout, &records), [line(1, Stdout, "abc")]);
    let expected = [line(2, Stderr, "x"), line(4, Stderr, "lost"), line(6, Stderr, "cut")];
    assert_eq!(selected_lines(only_stderr, &records), expected);
}

#[test]
fn endless_line_is_split() {
    let piece = vec![b'x'; LINE_BYTES_MAX / 4];
    let records: Vec<Record> =
        (0..10).map(|at| record(at, Stream::Stdout, LineEnd::Continued, &piece)).collect();
    let lengths: Vec<usize> = selected_lines(LogOptions::default(), &records)
        .iter()
        .map(|(_, _, text)| text.len())
        .collect();
    assert_eq!(lengths, [LINE_BYTES_MAX, LINE_BYTES_MAX, 2 * piece.len()]);
}

#[test]
fn only_written_line_breaks_end_lines() {
    let piece = vec![b'x'; LINE_BYTES_MAX / 4];
    let part = record(1, Stream::Stdout, LineEnd::Continued, &piece);
    let ending = |end, text: &[u8]| record(2, Stream::Stdout, end, text);
    // Four parts reach `LINE_BYTES_MAX`, and are sent as a partial line.
    let mut records = vec![part.clone(); 5];
    records.push(ending(LineEnd::Newline, b"y"));
    // The program has ended without a line break, so this line stays partial.
    records.push(ending(LineEnd::Missing, b"token"));
    records.push(ending(LineEnd::Newline, b"next run"));
    // The output ends exactly after a full part, so the empty rest yields no line.
    records.extend(vec![part; 4]);
    records.push(ending(LineEnd::Missing, b""));
    let mut joiner = LineJoiner::new(LogOptions::default(), Labels::new());
    let found: Vec<(usize, bool)> = records
        .into_iter()
        .filter_map(|record| joiner.push(record))
        .map(|line| (line.text.len(), line.is_partial))
        .collect();
    let partial = |length: usize| (length, true);
    let complete = |length: usize| (length, false);
    let expected = [
        partial(LINE_BYTES_MAX),
        complete(piece.len() + 1),
        partial("token".len()),
        complete("next run".len()),
        partial(LINE_BYTES_MAX),
    ];
    assert_eq!(found, expected);
}
