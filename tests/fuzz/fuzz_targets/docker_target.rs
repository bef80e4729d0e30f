#![no_main]
//! libFuzzer's entry to the target `docker_target`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::run("docker_target", data));
