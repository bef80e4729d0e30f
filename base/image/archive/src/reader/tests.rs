//! Tests of number fields, extended headers, sparse files and damaged archives.

use super::*;

// Type flags of tar headers.
const FILE: u8 = b'0';
const PAX: u8 = b'x';
const GNU_SPARSE: u8 = b'S';

const END_MARKER: [u8; 2 * BLOCK_BYTES] = [0; 2 * BLOCK_BYTES];

fn entries(bytes: &[u8]) -> Result<Vec<Entry>, Error> {
    let mut reader = TarReader::new(bytes, "the archive");
    let mut entries = Vec::new();
    while let Some(entry) = reader.next_entry()? {
        entries.push(entry);
    }
    Ok(entries)
}

fn header(kind: u8, path: &str, size: u64) -> tar::Header {
    let mut header = tar::Header::new_ustar();
    header.set_path(path).unwrap();
    header.set_entry_type(tar::EntryType::new(kind));
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_cksum();
    header
}

/// The bytes of an entry in an archive, padded to whole blocks.
fn entry_bytes(header: &tar::Header, contents: &[u8]) -> Vec<u8> {
    let mut bytes = header.as_bytes().to_vec();
    bytes.extend_from_slice(contents);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    bytes
}

fn pax_entry(records: &[u8]) -> Vec<u8> {
    entry_bytes(&header(PAX, "pax", records.len() as u64), records)
}

/// A pax record. It starts with its own length, which counts its own digits too.
fn record(key: &str, value: &[u8]) -> Vec<u8> {
    let body = [b" ", key.as_bytes(), b"=", value, b"\n"].concat();
    let mut length = body.len();
    while length != body.len() + length.to_string().len() {
        length = body.len() + length.to_string().len();
    }
    [length.to_string().into_bytes(), body].concat()
}

#[test]
fn numbers_are_octal_blank_or_binary() {
    let table: [(&[u8], Option<i64>); 9] = [
        (b"0000644\0", Some(0o644)),
        (b" 644 \0\0\0", Some(0o644)),
        (b"\0\0\0\0", Some(0)),
        (b"    ", Some(0)),
        (b"0000648\0", None),
        // The top bit marks base-256. The third of these numbers overflows.
        (&[0x80, 0, 0, 1, 0], Some(256)),
        (&[0xff, 0xff, 0xff, 0xfe], Some(-2)),
        (&[0x80, 0, 0, 0, 0x80, 0, 0, 0, 0, 0, 0, 0], None),
        (&[], None),
    ];
    for (field, expected) in table {
        assert_eq!(parse_numeric_field(field), expected, "{field:?}");
    }
}

#[test]
fn times_have_fractions_and_may_lie_before_1970() {
    let at = |secs, nanos| Some(ModifiedAt { secs, nanos });
    let table = [
        ("12", at(12, 0)),
        ("12.5", at(12, 500_000_000)),
        ("12.1234567891", at(12, 123_456_789)),
        ("-1.25", at(-2, 750_000_000)),
        ("-0.5", at(-1, 500_000_000)),
        ("x", None),
        ("1.x", None),
        ("1.é", None),
        ("", None),
    ];
    for (text, expected) in table {
        assert_eq!(decimal_time(text), expected, "{text}");
    }
}

#[test]
fn extended_headers_override_and_binary_attributes_survive() {
    // The value contains NUL, a newline and `=`, which also separate the parts of records.
    let capability = b"\x01\0\0\x02\n\x04=\0";
    let records = [
        record("path", b"dir/long name"),
        record("uid", b"3000000"),
        record("mtime", b"5.5"),
        record("SCHILY.xattr.security.capability", capability),
        record("size", b"3"),
    ]
    .concat();
    let bytes =
        [pax_entry(&records), entry_bytes(&header(FILE, "short", 0), b"abc"), END_MARKER.to_vec()]
            .concat();
    let mut reader = TarReader::new(&bytes[..], "the archive");
    let entry = reader.next_entry().unwrap().expect("one entry");
    assert_eq!(entry.path, b"dir/long name");
    assert_eq!(entry.uid, 3_000_000);
    assert_eq!(entry.modified_at.nanos, 500_000_000);
    assert_eq!(
        entry.xattrs.get(&b"security.capability"[..]).map(Vec::as_slice),
        Some(&capability[..])
    );
    let mut contents = String::new();
    reader.read_to_string(&mut contents).unwrap();
    assert_eq!(contents, "abc");
    assert!(reader.next_entry().unwrap().is_none());
    assert!(reader.require_end_marker().is_ok());
}

#[test]
fn unreadable_archives_are_explained() {
    let file = entry_bytes(&header(FILE, "file", 3), b"abc");
    let mut flipped = file.clone();
    flipped[0] ^= 1;
    let table = [
        (vec![b'x'; 2048], "not a tar archive"),
        // The file ends within its header, or within its content.
        (file[..BLOCK_BYTES / 2].to_vec(), "truncated"),
        (file[..BLOCK_BYTES + 2].to_vec(), "truncated"),
        ([file.clone(), flipped].concat(), "checksum"),
        (entry_bytes(&header(GNU_SPARSE, "file", 0), b""), "needs a GNU header"),
        (entry_bytes(&header(b'Z', "file", 0), b""), "unsupported type `Z`"),
        (pax_entry(b"9 a="), "malformed"),
        (entry_bytes(&header(PAX, "pax", u64::from(u32::MAX)), b""), "too large"),
        // No entry follows the extended header.
        (pax_entry(b"6 a=b\n"), "truncated"),
    ];
    for (row, (bytes, expected)) in table.into_iter().enumerate() {
        let error = entries(&bytes).unwrap_err();
        assert!(error.to_string().contains(expected), "row {row}: {error}");
    }
}

#[test]
fn invalid_owner_ids_are_rejected() {
    let records = record("uid", b"4294967295");
    let bytes = [pax_entry(&records), entry_bytes(&header(FILE, "file", 0), b"")].concat();
    let error = entries(&bytes).expect_err("`chown` reads this ID as 'do not change'");
    assert!(error.to_string().contains("uid 4294967295"), "{error}");
}

#[test]
fn an_archive_may_be_empty_or_have_no_end_marker() {
    // Writers end an archive with two blocks of zeros, but the first one is enough.
    for (length, has_marker) in [(0, false), (BLOCK_BYTES, true), (END_MARKER.len(), true)] {
        let zeroes = vec![0; length];
        let mut reader = TarReader::new(&zeroes[..], "the archive");
        assert!(reader.next_entry().unwrap().is_none());
        assert_eq!(reader.require_end_marker().is_ok(), has_marker);
    }
    let file = entry_bytes(&header(FILE, "file", 3), b"abc");
    assert_eq!(entries(&file).unwrap().len(), 1);
}

/// A file of 20 bytes with 3 bytes of data at the offsets 5 and 12, in three formats of GNU tar:
/// with its map in the header, in a pax record, and before the data. An empty part marks the end.
fn sparse_files() -> Vec<Vec<u8>> {
    let mut gnu_header = tar::Header::new_gnu();
    gnu_header.set_path("file").unwrap();
    gnu_header.set_entry_type(tar::EntryType::GNUSparse);
    gnu_header.set_size(6);
    gnu_header.as_old_mut().mode = *b"0000644\0";
    let gnu = gnu_header.as_gnu_mut().expect("a GNU header");
    gnu.realsize = *b"00000000024\0"; // 20 in octal
    for (part, (offset, length)) in gnu.sparse.iter_mut().zip([(5, 3), (12, 3), (20, 0)]) {
        part.set_offset(offset);
        part.set_length(length);
    }
    gnu_header.set_cksum();
    let pax_file = |pairs: &[(&str, &str)], data: &[u8]| {
        let records: Vec<u8> =
            pairs.iter().flat_map(|(key, value)| record(key, value.as_bytes())).collect();
        [
            pax_entry(&records),
            entry_bytes(&header(FILE, "GNUSparseFile.1/file", data.len() as u64), data),
        ]
        .concat()
    };
    let name = ("GNU.sparse.name", "file");
    let in_record =
        pax_file(&[name, ("GNU.sparse.size", "20"), ("GNU.sparse.map", "5,3,12,3")], b"abcdef");
    // The number of parts, and then the offset and length of each.
    let mut data = b"3\n5\n3\n12\n3\n20\n0\n".to_vec();
    data.resize(BLOCK_BYTES, 0);
    data.extend_from_slice(b"abcdef");
    let in_data =
        pax_file(&[name, ("GNU.sparse.major", "1"), ("GNU.sparse.realsize", "20")], &data);
    vec![entry_bytes(&gnu_header, b"abcdef"), in_record, in_data]
}

#[test]
fn holes_of_sparse_files_are_zeroes() {
    for (row, file) in sparse_files().into_iter().enumerate() {
        let bytes =
            [file, entry_bytes(&header(FILE, "next", 0), b""), END_MARKER.to_vec()].concat();
        let mut reader = TarReader::new(&bytes[..], "the archive");
        let entry = reader.next_entry().unwrap().expect("an entry");
        assert_eq!((&entry.path[..], entry.kind), (&b"file"[..], Kind::File));
        assert_eq!(reader.left(), 20, "the unread bytes include the holes");
        let mut contents = Vec::new();
        reader.read_to_end(&mut contents).unwrap();
        assert_eq!(contents, b"\0\0\0\0\0abc\0\0\0\0def\0\0\0\0\0", "row {row}");
        let next = reader.next_entry().unwrap().expect("an entry");
        assert_eq!(next.path, b"next");
    }
}

#[test]
fn inconsistent_sparse_files_are_an_error() {
    // A file of `size` bytes, 3 of them data. `map` lists the offset and length of each part.
    let file = |size: &str, map: &str| {
        let records =
            [record("GNU.sparse.size", size.as_bytes()), record("GNU.sparse.map", map.as_bytes())]
                .concat();
        [pax_entry(&records), entry_bytes(&header(FILE, "file", 3), b"abc")].concat()
    };
    let too_many_parts = "0,0,".repeat(SPARSE_PARTS_MAX) + "0,3";
    for (bytes, expected) in [
        (file("2", "0,3"), "inconsistent"), // The part exceeds the file.
        (file("9", "0,2"), "inconsistent"), // The data exceeds the parts.
        (file("9", "4,2,0,1"), "inconsistent"), // The parts are not in order.
        (file("9", "18446744073709551615,3"), "inconsistent"), // The end overflows.
        (file("9", "x"), "inconsistent"),
        (file(&(2 * HOLES_BYTES_MAX).to_string(), "0,3"), "1073741824 bytes of holes"),
        (file("9", &too_many_parts), "65536 parts"),
    ] {
        let error = entries(&bytes).unwrap_err();
        assert!(error.to_string().contains(expected), "{expected}: {error}");
    }
}
