#![no_main]
//! libFuzzer's entry to the target `route_options`.

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz_targets::run("route_options", data));
