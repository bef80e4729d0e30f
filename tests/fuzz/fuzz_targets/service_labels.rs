#![no_main]
//! libFuzzer's entry to the target `service_labels`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::run("service_labels", data));
