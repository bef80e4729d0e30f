//! Formats, consecutive streams, truncated and damaged data.

use std::io::Write as _;

use super::*;

/// A tar archive with the files `bin/numbers` and `bin/web`.
const XZ: &[u8] = include_bytes!("../../tests/images/program.tar.xz");

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("a Vec takes any bytes");
    encoder.finish().expect("a Vec takes any bytes")
}

fn zstd(bytes: &[u8]) -> Vec<u8> {
    ::zstd::encode_all(bytes, 1).expect("a Vec takes any bytes")
}

fn bzip2(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(bytes).expect("a Vec takes any bytes");
    encoder.finish().expect("a Vec takes any bytes")
}

fn decompressed(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    decompress(bytes)?.read_to_end(&mut out)?;
    Ok(out)
}

#[test]
fn each_format_is_recognized_and_consecutive_streams_are_joined() {
    let text: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
    // A skippable frame of zstd: its magic number, the length 3, and three bytes of content.
    let skippable = [0x51, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3];
    let frames = [&skippable[..], &zstd(&text), &skippable, &zstd(&text)].concat();
    let twice = text.repeat(2);
    let tar = decompressed(XZ).expect("readable");
    assert_eq!(tar.len(), 10240, "tar pads an archive to 20 blocks");
    let table = [
        (Vec::new(), Vec::new()),
        (b"abc".to_vec(), b"abc".to_vec()),
        (text.clone(), text.clone()),
        (gzip(&text), text.clone()),
        (gzip(&text).repeat(2), twice.clone()),
        (zstd(&text), text.clone()),
        (zstd(&text).repeat(2), twice.clone()),
        (frames, twice.clone()),
        (bzip2(&text), text.clone()),
        (bzip2(&text).repeat(2), twice),
        (XZ.repeat(2), tar.repeat(2)),
    ];
    for (row, (input, expected)) in table.into_iter().enumerate() {
        assert!(decompressed(&input).expect("readable") == expected, "row {row}");
    }
}

#[test]
fn other_data_after_gzip_is_ignored() {
    for junk in [&[0; 1000][..], b"junk", b"\x1f"] {
        let input = [&gzip(b"one "), &gzip(b"two"), junk].concat();
        assert_eq!(decompressed(&input).expect("readable"), b"one two");
    }
}

#[test]
fn truncated_streams_are_reported_at_every_position() {
    let text: Vec<u8> = (0..3_000_u32).flat_map(u32::to_le_bytes).collect();
    for whole in [gzip(&text), zstd(&text), bzip2(&text), XZ.to_vec()] {
        for cut in (MAGIC_BYTES..whole.len()).step_by(7).chain([whole.len() - 1]) {
            let error = decompressed(&whole[..cut]).expect_err("truncated");
            let error = crate::Error::read("the stream", error);
            assert!(matches!(error, crate::Error::Truncated { .. }), "{cut}: {error:?}");
        }
    }
}

#[test]
fn damaged_streams_are_an_error_or_other_data() {
    // A decoder need not notice damage. If it does, its error must blame the data.
    let text: Vec<u8> = (0..100_u32).flat_map(u32::to_le_bytes).collect();
    for whole in [gzip(&text), zstd(&text), bzip2(&text), XZ.to_vec()] {
        for at in MAGIC_BYTES..whole.len() {
            for bits in [0x01, 0x80, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] ^= bits;
                if let Err(error) = decompressed(&damaged) {
                    let error = crate::Error::read("the stream", error);
                    let is_data_error = matches!(
                        error,
                        crate::Error::Truncated { .. } | crate::Error::Damaged { .. }
                    );
                    assert!(is_data_error, "{at}: {error:?}");
                }
            }
        }
    }
}

#[test]
fn unsupported_formats_are_reported() {
    let lz4_frame = b"\x04\x22\x4d\x18rest";
    let error = decompressed(lz4_frame).expect_err("lz4 is not supported");
    assert!(error.to_string().contains("lz4"), "{error}");
}

#[test]
fn empty_files_shrink_without_limit() {
    const BYTES: u64 = 200 * 1024 * 1024;
    let small = ::zstd::encode_all(io::repeat(0).take(BYTES), 1).expect("a Vec takes any bytes");
    assert!((small.len() as u64) < BYTES / 5000, "the compression ratio is extreme");
    let read = io::copy(&mut decompress(&small[..]).expect("zstd"), &mut io::sink());
    assert_eq!(read.expect("readable"), BYTES);
}

#[test]
fn errors_of_the_source_are_not_damaged_data() {
    let compressed = gzip(b"text");
    // The source fails just after the gzip header, which has 10 bytes.
    let failing = io::Read::chain(&compressed[..12], Failing);
    let error = decompress(failing).and_then(|mut reader| reader.read_to_end(&mut Vec::new()));
    assert_eq!(error.expect_err("failed").to_string(), "disconnected");
}

struct Failing;

impl Read for Failing {
    fn read(&mut self, _buf: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("disconnected"))
    }
}
