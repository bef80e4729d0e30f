//! Runs the fuzz targets on stable Rust, with the corpus, mutations of it, and random bytes.
//! With `SWARM_WRITE_CORPUS=1`, one test writes the initial inputs in `seeds` to the corpus. The
//! other tests read it in parallel, so they may need a second run.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};

use fuzz_targets::{TARGETS, run};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};

mod seeds;

/// Number of random inputs per target.
const CASES: u32 = 256;
const RANDOM_INPUT_BYTES_MAX: usize = 511;

fn corpus_dir(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/corpus").join(target)
}

fn read_corpus(target: &str) -> Vec<Vec<u8>> {
    let mut paths: Vec<_> = std::fs::read_dir(corpus_dir(target))
        .unwrap_or_else(|error| panic!("the corpus of {target}: {error}"))
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.sort();
    paths.iter().map(|path| std::fs::read(path).unwrap()).collect()
}

#[test]
fn corpus_is_complete_and_causes_no_panic() {
    if std::env::var_os("SWARM_WRITE_CORPUS").is_some() {
        for (target, name, data) in seeds::all() {
            std::fs::create_dir_all(corpus_dir(target)).unwrap();
            std::fs::write(corpus_dir(target).join(name), data).unwrap();
        }
    }
    for (target, _) in TARGETS {
        let inputs = read_corpus(target);
        assert!(!inputs.is_empty(), "{target} has no corpus");
        for input in inputs {
            run(target, &input);
        }
    }
}

#[test]
fn every_rpc_is_in_the_corpus() {
    let inputs = read_corpus("rpc_request");
    for path in proto::rpc_paths() {
        // An input consists of the RPC's path, a NUL, and the message.
        let prefix = [path.as_bytes(), &[0]].concat();
        assert!(
            inputs.iter().any(|input| input.starts_with(&prefix)),
            "{path}: run `SWARM_WRITE_CORPUS=1 cargo xtask test -p swarm-fuzz-targets`"
        );
    }
}

/// An input of the corpus with up to seven changed bytes, and up to half of it cut off.
fn damaged(corpus: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let byte_changes = proptest::collection::vec((any::<Index>(), any::<u8>()), 0..8);
    (select(corpus), byte_changes, any::<Index>()).prop_map(|(mut data, changes, cut)| {
        let length = data.len();
        if length > 0 {
            for (position, byte) in changes {
                data[position.index(length)] = byte;
            }
        }
        let kept_length = cut.index(length + 1).max(length / 2);
        data.truncate(kept_length);
        data
    })
}

#[test]
fn invalid_input_never_panics() {
    for (target, _) in TARGETS {
        let random = proptest::collection::vec(any::<u8>(), 0..=RANDOM_INPUT_BYTES_MAX);
        // A failing input is printed, instead of saved to a file in the source tree.
        let config = Config { failure_persistence: None, ..Config::with_cases(CASES) };
        TestRunner::new(config)
            .run(&prop_oneof![damaged(read_corpus(target)), random], |data| {
                run(target, &data);
                Ok(())
            })
            .unwrap_or_else(|error| panic!("{target}: {error}"));
    }
}
