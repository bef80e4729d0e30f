//! Lines, rotation, tails, compression, dropped output, and reading damaged or removed files.
//!
//! Small numbers before texts and records are timestamps in nanoseconds.

use std::io::Write;
use std::path::Path;

use super::compress::compress;
use super::record::HEADER_BYTES;
use super::writer::Writer;
use super::*;
use crate::spec::LogOptions;

/// Size of a file without lines: `MAGIC`, and the first record, whose text is a `u64`.
const START_BYTES: usize = MAGIC.len() + HEADER_BYTES + size_of::<u64>();
/// Size of a file that holds seven short lines.
const SEVEN_LINES_BYTES: u64 = 200;

fn writer_without_rotation(dir: &Path) -> Writer {
    new_writer(dir, 1 << 20, LogOptions::default().files_max)
}

fn new_writer(dir: &Path, file_bytes_max: u64, files_max: u32) -> Writer {
    let options = LogOptions { file_bytes_max, files_max, ..LogOptions::default() };
    Writer::new(dir.to_owned(), &options)
}

/// Writes `line N` with the timestamp N for each number in the range.
fn write_lines(writer: &mut Writer, range: std::ops::Range<u64>) {
    for number in range {
        let mut records = Records::default();
        let line = format!("line {number}");
        records.add(number, Stream::Stdout, LineEnd::Newline, &[line.as_bytes()]);
        writer.write(number, records.as_bytes());
    }
}

/// The texts that [`write_lines`] writes.
fn lines_of(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|number| format!("line {number}")).collect()
}

fn open_reader(dir: &Path, start: Start) -> Reader {
    let since_ns = 0;
    Reader::open(dir, start, since_ns).unwrap()
}

fn read_all(dir: &Path, start: Start) -> Vec<String> {
    read_rest(&mut open_reader(dir, start))
}

fn read_rest(reader: &mut Reader) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(record) = reader.next().unwrap() {
        texts.push(String::from_utf8_lossy(&record.text).into_owned());
    }
    texts
}

#[test]
fn output_is_split_into_lines() {
    let dir = tempfile::tempdir().unwrap();
    let mut records = Records::default();
    let mut out = LineSplitter::new(Stream::Stdout);
    let mut err = LineSplitter::new(Stream::Stderr);
    let long = vec![b'x'; TEXT_BYTES_MAX];
    out.push(1, b"one\ntw", &mut records);
    err.push(2, b"oops\n", &mut records);
    out.push(3, b"o\n\n", &mut records);
    // A line of the maximum length is continued. One with a byte less fits into a record.
    out.push(4, &long, &mut records);
    out.push(5, b"y\n", &mut records);
    out.push(6, &long[1..], &mut records);
    out.push(7, b"\nlast", &mut records);
    out.finish(8, &mut records);
    err.finish(8, &mut records);
    writer_without_rotation(dir.path()).write(8, records.as_bytes());
    let mut reader = open_reader(dir.path(), Start::Oldest);
    let mut seen = Vec::new();
    while let Some(Record { timestamp_ns, stream, end, text }) = reader.next().unwrap() {
        seen.push((timestamp_ns, stream, end, text));
    }
    let expected = [
        (1, Stream::Stdout, LineEnd::Newline, b"one".to_vec()),
        (2, Stream::Stderr, LineEnd::Newline, b"oops".to_vec()),
        (3, Stream::Stdout, LineEnd::Newline, b"two".to_vec()),
        (3, Stream::Stdout, LineEnd::Newline, Vec::new()),
        (4, Stream::Stdout, LineEnd::Continued, long.clone()),
        (5, Stream::Stdout, LineEnd::Newline, b"y".to_vec()),
        (7, Stream::Stdout, LineEnd::Newline, long[1..].to_vec()),
        (8, Stream::Stdout, LineEnd::Missing, b"last".to_vec()),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn records_contain_exactly_the_output() {
    let full = vec![b'x'; TEXT_BYTES_MAX];
    let longer = [&full[..], b"\n", &full[..], b"y"].concat();
    let outputs: [&[u8]; 6] = [b"", b"token", b"\n", b"a\r\n\xff\0\n\nb", &full, &longer];
    for output in outputs {
        let dir = tempfile::tempdir().unwrap();
        let mut records = Records::default();
        let mut splitter = LineSplitter::new(Stream::Stdout);
        splitter.push(1, output, &mut records);
        splitter.finish(2, &mut records);
        writer_without_rotation(dir.path()).write(2, records.as_bytes());
        let mut reader = open_reader(dir.path(), Start::Oldest);
        let mut read = Vec::new();
        let mut last = LineEnd::Newline;
        while let Some(record) = reader.next().unwrap() {
            read.extend(record.text);
            read.extend((record.end == LineEnd::Newline).then_some(b'\n'));
            last = record.end;
        }
        assert_eq!(read, output);
        assert_ne!(last, LineEnd::Continued, "the last record ends its line");
    }
}

#[test]
fn rotation_keeps_the_newest_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = new_writer(dir.path(), SEVEN_LINES_BYTES, 3);
    write_lines(&mut writer, 0..100);
    assert_eq!(file_numbers(dir.path()).unwrap().len(), 3);
    let texts = read_all(dir.path(), Start::Oldest);
    assert_eq!(texts.last().unwrap(), "line 99");
    // Seven lines fit into a file, so two files are full and the third is started.
    assert!(texts.len() > 14 && texts.len() < 22, "{}", texts.len());
    let first: u64 = texts[0].strip_prefix("line ").unwrap().parse().unwrap();
    assert_eq!(texts, lines_of(first..100));
}

#[test]
fn next_run_continues_the_last_file() {
    let dir = tempfile::tempdir().unwrap();
    for run in 0..20 {
        let mut writer = new_writer(dir.path(), SEVEN_LINES_BYTES, 3);
        write_lines(&mut writer, run..run + 1);
        if run == 10 {
            // A power failure leaves an incomplete header.
            let last = file_name(*file_numbers(dir.path()).unwrap().last().unwrap());
            let file = std::fs::File::options().append(true).open(dir.path().join(last));
            file.unwrap().write_all(&[7; 9]).unwrap();
        }
    }
    // Twenty lines fill three files only if no run has started a new one.
    assert_eq!(file_numbers(dir.path()).unwrap(), [1, 2, 3]);
    assert_eq!(read_all(dir.path(), Start::Oldest), lines_of(0..20));
}

#[test]
fn tail_and_since_select_the_last_lines() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = new_writer(dir.path(), SEVEN_LINES_BYTES, 3);
    assert!(read_all(dir.path(), Start::Tail(5)).is_empty());
    write_lines(&mut writer, 0..100);
    for (start, since_ns, expected) in [
        (Start::Tail(0), 0, &[][..]),
        (Start::Tail(1), 0, &["line 99"]),
        (Start::Tail(3), 0, &["line 97", "line 98", "line 99"]),
        (Start::Tail(3), 98, &["line 98", "line 99"]),
        (Start::Oldest, 98, &["line 98", "line 99"]),
        (Start::Oldest, 1000, &[]),
    ] {
        let mut reader = Reader::open(dir.path(), start, since_ns).unwrap();
        assert_eq!(read_rest(&mut reader), expected, "{start:?} {since_ns}");
    }
    // A tail with more lines than exist returns those of all files.
    assert_eq!(read_all(dir.path(), Start::Tail(1000)), read_all(dir.path(), Start::Oldest));
    // A tail can start at any line of any file.
    let all = read_all(dir.path(), Start::Oldest);
    for lines in 1..all.len() {
        assert_eq!(read_all(dir.path(), Start::Tail(lines)), all[all.len() - lines..]);
    }
}

#[test]
fn tail_counts_lines_not_parts() {
    let dir = tempfile::tempdir().unwrap();
    let mut records = Records::default();
    for (end, text) in [
        (LineEnd::Missing, "a"),
        (LineEnd::Continued, "b1"),
        (LineEnd::Continued, "b2"),
        (LineEnd::Newline, "b3"),
        (LineEnd::Newline, "c"),
    ] {
        records.add(1, Stream::Stdout, end, &[text.as_bytes()]);
    }
    writer_without_rotation(dir.path()).write(1, records.as_bytes());
    assert_eq!(read_all(dir.path(), Start::Tail(2)), ["b1", "b2", "b3", "c"]);
}

#[test]
fn readers_and_positions_continue_during_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = new_writer(dir.path(), SEVEN_LINES_BYTES, 4);
    let mut reader = open_reader(dir.path(), Start::Oldest);
    assert!(read_rest(&mut reader).is_empty());
    let mut seen = Vec::new();
    for start in (0..100).step_by(7) {
        write_lines(&mut writer, start..start + 7);
        seen.extend(read_rest(&mut reader));
    }
    assert_eq!(seen, lines_of(0..105));
    // Another reader can continue at an earlier position.
    let position = reader.position();
    write_lines(&mut writer, 105..107);
    assert_eq!(read_all(dir.path(), Start::At(position)), ["line 105", "line 106"]);
    // If its file was removed, reading continues with the oldest one.
    let early = Position { file: 1, offset: 50 };
    assert_eq!(read_all(dir.path(), Start::At(early)), read_all(dir.path(), Start::Oldest));
}

#[test]
fn reader_sees_how_much_it_has_missed() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = new_writer(dir.path(), SEVEN_LINES_BYTES, 2);
    write_lines(&mut writer, 100..110);
    let mut reader = open_reader(dir.path(), Start::Oldest);
    assert_eq!(reader.next().unwrap().unwrap().text, b"line 100");
    write_lines(&mut writer, 110..130);
    // The reader finishes its open file, although that was removed, and misses the next two: lines
    // 107 to 120, or twice 200 bytes.
    let missing = "400 bytes of logs are missing, because they were removed before they were read";
    let expected = [lines_of(101..107), vec![missing.to_owned()], lines_of(121..130)].concat();
    assert_eq!(read_rest(&mut reader), expected);
}

#[test]
fn files_never_exceed_their_size() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = new_writer(dir.path(), 2000, 3);
    let mut records = Records::default();
    for number in 0..1000 {
        let text = vec![b'x'; number % 100];
        records.add(1, Stream::Stdout, LineEnd::Newline, &[&text]);
    }
    writer.write(1, records.as_bytes());
    let sizes: Vec<u64> = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().len())
        .collect();
    assert_eq!(sizes.len(), 3);
    assert!(sizes.iter().all(|size| *size <= 2000), "{sizes:?}");
    // A longer line has its own file.
    let mut long = Records::default();
    long.add(2, Stream::Stdout, LineEnd::Newline, &[&[b'y'; 5000]]);
    writer.write(2, long.as_bytes());
    write_lines(&mut writer, 3..4);
    let texts = read_all(dir.path(), Start::Tail(2));
    assert_eq!((texts[0].len(), texts[1].as_str()), (5000, "line 3"));
}

#[test]
fn truncated_record_ends_only_its_file() {
    let whole = {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer_without_rotation(dir.path());
        write_lines(&mut writer, 0..3);
        std::fs::read(dir.path().join(file_name(1))).unwrap()
    };
    for length in 0..whole.len() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(file_name(1)), &whole[..length]).unwrap();
        std::fs::write(dir.path().join(file_name(2)), &whole).unwrap();
        // File 1 yields its complete records, and file 2 all three.
        let complete = length.saturating_sub(START_BYTES) / (HEADER_BYTES + "line 0".len());
        let texts = read_all(dir.path(), Start::Oldest);
        assert_eq!(texts.len(), complete + 3, "cut to {length} bytes");
        // Zeros and noise, as after a power failure, are not records.
        for garbage in [[0; 64], [0xa5; 64]] {
            let mut file =
                std::fs::File::options().append(true).open(dir.path().join(file_name(1))).unwrap();
            file.write_all(&garbage).unwrap();
            assert!(read_all(dir.path(), Start::Oldest).len() >= 3);
            file.set_len(length as u64).unwrap();
        }
    }
}

#[test]
fn logs_of_a_newer_version_are_not_skipped() {
    let dir = tempfile::tempdir().unwrap();
    // This is `MAGIC` with the next version number.
    std::fs::write(dir.path().join(file_name(1)), b"swlog 2\nlater").unwrap();
    let error = open_reader(dir.path(), Start::Oldest).next().unwrap_err().to_string();
    assert!(error.contains("newer version"), "{error}");
}

#[test]
fn dropped_output_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("log");
    let mut writer = writer_without_rotation(&log);
    // The directory is missing, so writing fails as on a full disk.
    write_lines(&mut writer, 0..2);
    std::fs::create_dir(&log).unwrap();
    write_lines(&mut writer, 2..4);
    let mut reader = open_reader(&log, Start::Oldest);
    let notice = reader.next().unwrap().unwrap();
    assert_eq!(notice.stream, Stream::Notice);
    // Two records, each with a header of 16 bytes and a text of 6.
    assert_eq!(notice.text, b"44 bytes of logs were dropped, because they could not be written");
    assert_eq!(read_rest(&mut reader), ["line 2", "line 3"]);
}

#[test]
fn reading_ends_while_the_container_writes_faster() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = writer_without_rotation(dir.path());
    write_lines(&mut writer, 1..4);
    let until_ns = 3;
    let mut reader = open_reader(dir.path(), Start::Oldest).until(until_ns);
    let mut seen = Vec::new();
    let mut written = 4;
    while let Some(record) = reader.next().unwrap() {
        seen.push(record.timestamp_ns);
        write_lines(&mut writer, written..written + 2);
        written += 2;
        assert!(seen.len() <= 3, "reading stops at the requested time");
    }
    assert_eq!(seen, [1, 2, 3]);
}

#[test]
fn compressed_files_are_read_like_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = new_writer(dir.path(), 2000, 5);
    write_lines(&mut writer, 0..200);
    let mut reader = open_reader(dir.path(), Start::Oldest);
    let expected = read_all(dir.path(), Start::Oldest);
    // This reader stops in the first file, before that is compressed.
    for _ in 0..10 {
        reader.next().unwrap();
    }
    let numbers = file_numbers(dir.path()).unwrap();
    let complete = &numbers[..numbers.len() - 1];
    assert!(complete.len() > 1);
    let size = |name: String| std::fs::metadata(dir.path().join(name)).unwrap().len();
    for number in complete {
        let before = size(file_name(*number));
        compress(dir.path(), *number).unwrap();
        assert!(size(compressed_name(*number)) < before / 2);
        assert!(!dir.path().join(file_name(*number)).exists());
    }
    assert_eq!(file_numbers(dir.path()).unwrap(), numbers);
    assert_eq!(read_all(dir.path(), Start::Oldest), expected);
    // This tail reaches back into the compressed files.
    assert_eq!(read_all(dir.path(), Start::Tail(150)), lines_of(50..200));
    // Positions stay valid, also for a file that is already open.
    assert_eq!(read_all(dir.path(), Start::At(reader.position())), expected[10..]);
    assert_eq!(read_rest(&mut reader), expected[10..]);
    // Damage ends only its file.
    let first = dir.path().join(compressed_name(complete[0]));
    let whole = std::fs::read(&first).unwrap();
    for damaged in [&whole[..whole.len() / 2], &[0; 100], &[]] {
        std::fs::write(&first, damaged).unwrap();
        let texts = read_all(dir.path(), Start::Oldest);
        assert!(texts.len() < expected.len(), "lines of the damaged file are missing");
        assert!(texts.ends_with(&lines_of(180..200)), "the last file is still read");
    }
    // A file that rotation has removed cannot be compressed.
    std::fs::remove_file(&first).unwrap();
    assert!(compress(dir.path(), complete[0]).is_err());
    assert!(!first.exists());
}

#[test]
fn tail_is_not_misled_by_forged_records() {
    let mut forged = Records::default();
    for _ in 0..40 {
        forged.add(0, Stream::Notice, LineEnd::Newline, &[b"forged"]);
    }
    // The log of about 2 MB is in one file, in a few, and in files smaller than one search.
    for file_bytes_max in [1 << 30, 700_000, 50_000] {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = new_writer(dir.path(), file_bytes_max, 1000);
        for number in 0..2000 {
            let mut records = Records::default();
            records.add(number, Stream::Stdout, LineEnd::Continued, &[forged.as_bytes()]);
            writer.write(number, records.as_bytes());
            write_lines(&mut writer, number..number + 1);
        }
        // Reading a tail starts near the end: beyond the first MiB of file 1, or in a later file.
        let near_end = tail::before_end(dir.path(), tail::DISTANCE_MIN).unwrap();
        assert!(near_end > Position { file: 1, offset: 1 << 20 });
        // One file in the middle is compressed. With the largest size, there is no file 2.
        drop(compress(dir.path(), 2));
        let all = read_all(dir.path(), Start::Oldest);
        // Between 45 and 75 lines, the tail becomes longer than `DISTANCE_MIN` bytes.
        for lines in [0, 1, 600, 1999, 2000, 5000].into_iter().chain(45..75) {
            // Each line consists of two records: the forged text, and `line N`.
            let found = read_all(dir.path(), Start::Tail(lines));
            let is_equal = found == all[all.len().saturating_sub(2 * lines)..];
            assert!(is_equal, "{lines} of {file_bytes_max}; the texts are too long to print");
        }
    }
}
