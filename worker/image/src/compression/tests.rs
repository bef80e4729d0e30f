//! Formats, consecutive streams, truncated and damaged data.

use std::io::Write as _;

use super::*;

/// A tar archive compressed with xz. It is a file because these tests have no xz encoder.
const XZ: &[u8] = include_bytes!("../../tests/images/program.tar.xz");
const ZSTD_FAST_LEVEL: i32 = 1;

fn to_gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).expect("a Vec takes any bytes");
    encoder.finish().expect("a Vec takes any bytes")
}

fn to_zstd(bytes: &[u8]) -> Vec<u8> {
    ::zstd::encode_all(bytes, ZSTD_FAST_LEVEL).expect("a Vec takes any bytes")
}

fn to_bzip2(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
    encoder.write_all(bytes).expect("a Vec takes any bytes");
    encoder.finish().expect("a Vec takes any bytes")
}

fn sample(count: u32) -> Vec<u8> {
    (0..count).flat_map(u32::to_le_bytes).collect()
}

fn decompressed(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    decompress(bytes)?.read_to_end(&mut out)?;
    Ok(out)
}

#[test]
fn each_format_is_recognized_and_consecutive_streams_are_joined() {
    let data = sample(300_000);
    // A skippable frame of zstd: its magic number, the length 3, and three bytes of content.
    let skippable = [0x51, 0x2a, 0x4d, 0x18, 3, 0, 0, 0, 1, 2, 3];
    let frames = [&skippable[..], &to_zstd(&data), &skippable, &to_zstd(&data)].concat();
    let twice = data.repeat(2);
    let tar = decompressed(XZ).expect("readable");
    assert_eq!(tar.len(), 10240, "tar pads an archive to 20 blocks");
    let table = [
        ("empty", Vec::new(), Vec::new()),
        ("shorter than a magic number", b"abc".to_vec(), b"abc".to_vec()),
        ("plain", data.clone(), data.clone()),
        ("gzip", to_gzip(&data), data.clone()),
        ("gzip twice", to_gzip(&data).repeat(2), twice.clone()),
        ("zstd", to_zstd(&data), data.clone()),
        ("zstd twice", to_zstd(&data).repeat(2), twice.clone()),
        ("skippable frames", frames, twice.clone()),
        ("bzip2", to_bzip2(&data), data.clone()),
        ("bzip2 twice", to_bzip2(&data).repeat(2), twice),
        ("xz twice", XZ.repeat(2), tar.repeat(2)),
    ];
    for (case, input, expected) in table {
        // `assert_eq!` would print megabytes.
        assert!(decompressed(&input).expect("readable") == expected, "{case}");
    }
}

#[test]
fn other_data_after_gzip_is_ignored() {
    // The last case is the first byte of the magic number of gzip.
    for junk in [&[0; 1000][..], b"junk", b"\x1f"] {
        let input = [&to_gzip(b"one "), &to_gzip(b"two"), junk].concat();
        assert_eq!(decompressed(&input).expect("readable"), b"one two");
    }
}

#[test]
fn truncated_streams_are_reported() {
    let data = sample(3_000);
    for whole in [to_gzip(&data), to_zstd(&data), to_bzip2(&data), XZ.to_vec()] {
        // Every seventh length is tried. A stream without its magic number counts as plain.
        for cut in (MAGIC_BYTES..whole.len()).step_by(7).chain([whole.len() - 1]) {
            let io_error = decompressed(&whole[..cut]).expect_err("truncated");
            let error = crate::Error::of_read("the stream", io_error);
            assert!(matches!(error, crate::Error::Truncated { .. }), "{cut}: {error:?}");
        }
    }
}

#[test]
fn errors_of_damaged_streams_blame_the_data() {
    // A decoder need not notice damage. The magic number stays intact: it selects the decoder.
    let data = sample(100);
    for whole in [to_gzip(&data), to_zstd(&data), to_bzip2(&data), XZ.to_vec()] {
        for offset in MAGIC_BYTES..whole.len() {
            for bits in [0x01, 0x80, 0xff] {
                let mut damaged = whole.clone();
                damaged[offset] ^= bits;
                if let Err(io_error) = decompressed(&damaged) {
                    let error = crate::Error::of_read("the stream", io_error);
                    let is_data_error = matches!(
                        error,
                        crate::Error::Truncated { .. } | crate::Error::Damaged { .. }
                    );
                    assert!(is_data_error, "{offset}: {error:?}");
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
fn compression_ratio_is_not_limited() {
    const BYTES: u64 = 200 * 1024 * 1024;
    const EXTREME_RATIO: u64 = 5000;
    let zeros = io::repeat(0).take(BYTES);
    let small = ::zstd::encode_all(zeros, ZSTD_FAST_LEVEL).expect("a Vec takes any bytes");
    assert!((small.len() as u64) < BYTES / EXTREME_RATIO);
    let read = io::copy(&mut decompress(&small[..]).expect("zstd"), &mut io::sink());
    assert_eq!(read.expect("readable"), BYTES);
}

#[test]
fn errors_of_the_source_are_not_damaged_data() {
    let compressed = to_gzip(b"text");
    // The source fails after the gzip header, which has 10 bytes, and 2 bytes of data.
    let failing = io::Read::chain(&compressed[..12], Failing);
    let result = decompress(failing).and_then(|mut reader| reader.read_to_end(&mut Vec::new()));
    assert_eq!(result.expect_err("failed").to_string(), "disconnected");
}

struct Failing;

impl Read for Failing {
    fn read(&mut self, _buf: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("disconnected"))
    }
}
