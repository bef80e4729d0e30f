#![no_main]
//! libFuzzer's entry to the target `password_file`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::run("password_file", data));
